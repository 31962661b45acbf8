"""What users see of a map that nothing places."""

import json
import re

import geopandas
import laspy
import pytest

import epitransfer as package
from epitransfer.pipeline.core.lengths import label_lengths
from tests.support.flights import copied, epitransfer, tree

METRES = re.compile(r"[\d}] (?:c?m|ha)\b|\(m\)|m²|\bmetres?\b")


@pytest.fixture(scope="module")
def run(small_flight, build_once):
    def build(folder):
        done = epitransfer("run", "--photos", small_flight / "bare", "--out", folder, "--jobs", 1)
        assert done.returncode == 0, done.stderr

    return build_once("without unit", build)


@pytest.mark.parametrize(
    ("text", "labelled"),
    [
        ("right to 49 cm. Or 2.9 m, or 1,200 m.", "right to 0.49 units. Or 2.9 units, or 1,200 units."),
        ("0.3 ha, 12 per m², depth (m)", "3,000 square units, 12 per square unit, depth (units)"),
        ("5 m/s in 3 min, see m.csv and dense.spacing_m", "5 m/s in 3 min, see m.csv and dense.spacing_m"),
    ],
)
def test_lengths_in_texts(text, labelled):
    assert label_lengths({"a": [text, 3]}, has_unit=False) == {"a": [labelled, 3]}
    assert label_lengths(text, has_unit=True) == text


@pytest.mark.slow
def test_no_text_has_metres_or_a_place(run):
    status = json.loads(epitransfer("status", run, "--json").stdout)
    assert status["verdict"] == "check"
    assert status["accuracy"] == package.open_run(run).accuracy
    assert all(words in status["accuracy"] for words in ("No unit", "refine.distances", " units). Noise"))
    assert not re.search("Horizontal positions|whole map|refine.reference", status["accuracy"])
    page = (run / "report" / "index.html").read_text(encoding="utf-8")
    # Figures and their data stay; programs and styles go.
    page = re.sub(r"<script>.*?</script>|<style>.*?</style>", "", page, flags=re.DOTALL)
    assert not re.search("Predicted horizontal|position sigma|north of the", page)
    for text in (json.dumps(status), page, (run / "report" / "map.qgs").read_text(encoding="utf-8")):
        assert not METRES.findall(text)


@pytest.mark.costly
def test_files_claim_no_metres(run, tmp_path):
    for name in ("a.laz", "a.gpkg", "a.ply", "a.glb", "a.yaml"):
        done = epitransfer("export", run, "--to", tmp_path / name, "--jobs", 1)
        assert done.returncode == 0, done.stderr
        assert not METRES.findall(done.stdout + done.stderr)
    systems = (
        geopandas.read_parquet(run / "points").crs,
        geopandas.read_file(tmp_path / "a.gpkg", layer="points").crs,
        laspy.read(tmp_path / "a.laz").header.parse_crs(),
    )
    assert {axis.unit_name for crs in systems for axis in crs.axis_info} == {"unknown"}
    for path in (run / "points.stac.json", *(tmp_path / name for name in ("a.prj", "a.ply", "a.glb"))):
        assert b"metre" not in path.read_bytes()


@pytest.mark.costly
@pytest.mark.parametrize(
    "words",
    [
        "export RUN --to a.tif",
        "export RUN --to a.tif --product orthophoto",
        "export RUN --to a.laz --product terrain",
        "export RUN --to a.kmz",
        "export RUN --to a.dxf",
        "export RUN --to a.laz --crs EPSG:32617",
        "volume RUN --area area.geojson",
        "compare RUN RUN --out changes",
        "score RUN --set score.lidar=.",
        "score RUN --set score.depth_images=.",
        "fuse RUN --set ingest.crs=EPSG:32617",
    ],
)
def test_what_needs_metres_is_refused(run, tmp_path, words):
    copy, here = copied(run, tmp_path / "run"), tmp_path / "here"
    here.mkdir()
    (here / "area.geojson").write_text('{"type": "Polygon", "coordinates": [[[0, 0], [9, 0], [9, 9], [0, 0]]]}')
    before = tree(here)
    done = epitransfer(*(copy if word == "RUN" else word for word in words.split()), cwd=here)
    assert (done.returncode, re.findall(r"error\[(.*?)\]", done.stderr)) == (4, ["E-UNIT-01"])
    assert tree(here) == before


@pytest.mark.costly
def test_marks_writes_the_photos_to_browse(run, small_flight, tmp_path):
    (tmp_path / "survey.csv").write_text("a,1000.0,5000.0,100.0\nb,1020.0,5010.0,100.5\n")
    words = "marks", run, "--points", tmp_path / "survey.csv", "--out", tmp_path / "marks", "--jobs", 1
    assert "E-MARKS-04" in epitransfer(*words).stderr
    done = epitransfer(*words, "--crs", "local")
    assert done.returncode == 0, done.stderr
    assert "Mark 3 of them" in done.stderr
    assert len(list((tmp_path / "marks" / "photos").iterdir())) == 2 * len(list((small_flight / "bare").iterdir()))
