"""The verdict reaches every summary and every file, also with `--no-strict`."""

import json
import re
from pathlib import Path

import laspy
import numpy as np
import pyarrow.parquet as pq
import pyogrio
import pytest
import rasterio
import shapely
import yaml

import epitransfer as package
from tests.support.flights import change_manifest, copied, epitransfer, make_unusable
from tests.support.scenes.volume_scenes import areas


@pytest.fixture
def unusable(small_run: Path, tmp_path: Path) -> Path:
    """A run whose refinement claims that it did not converge."""
    run = copied(small_run, tmp_path / "run")
    make_unusable(run)
    return run


def _find_marked(path: Path) -> Path:
    """The file that has the verdict of an export."""
    return {".csv": path.with_suffix(".verdict.json"), ".colmap": path / "verdict.json"}.get(path.suffix, path)


def _stored(path: Path) -> tuple[str, list[str]]:
    """The verdict and the kinds of its reasons, as other programs read them from a file."""
    if path.suffix in {".ply", ".dxf"}:
        pattern = r"^comment verdict\w* (.*)$" if path.suffix == ".ply" else r"^999\r?\nverdict\w* ([^\r\n]*)"
        verdict, *kinds = re.findall(pattern, path.read_text(encoding="latin-1"), re.MULTILINE)
        return verdict, kinds
    if path.suffix == ".tif":
        with rasterio.open(path) as file:
            found = file.tags()
    elif path.suffix in {".las", ".laz"}:
        cloud = laspy.read(path)
        (record,) = (one for one in (*cloud.vlrs, *(cloud.evlrs or ())) if one.user_id == "EpiTransfer")
        found = json.loads(record.record_data)
    elif path.suffix == ".gpkg":
        found = pyogrio.read_info(path, layer=0)["layer_metadata"]
    elif path.suffix == ".parquet":
        found = {key.decode(): value.decode() for key, value in pq.read_metadata(path).metadata.items()}
    else:
        found = json.loads(_find_marked(path).read_text())
    reasons = found["verdict_reasons"]
    return found["verdict"], [
        one.split(":")[0] for one in (json.loads(reasons) if isinstance(reasons, str) else reasons)
    ]


def _status(run: Path) -> tuple[str, list[str]]:
    found = json.loads(epitransfer("status", run, "--json").stdout)
    return found["verdict"], [one.split(":")[0] for one in found["verdict_reasons"]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "product"),
    [
        *(
            (f"a.{suffix}", "points")
            for suffix in ("copc.laz", "laz", "las", "ply", "gpkg", "csv", "parquet", "colmap")
        ),
        *(("a.tif", product) for product in ("surface", "terrain", "orthophoto")),
        ("a.gpkg", "contours"),
        ("a.dxf", "contours"),
    ],
)
@pytest.mark.shares_stages
def test_every_export_says_and_stores_it(unusable: Path, tmp_path: Path, name: str, product: str) -> None:
    done = epitransfer("export", unusable, "--to", tmp_path / name, "--product", product, "--no-strict", "--jobs", 1)
    assert done.stdout.endswith("; verdict: unusable\n"), done.stderr
    assert "--no-strict. Verdict: unusable. Do not rely on this map. Not converged:" in done.stderr
    assert b"--no-strict" in _find_marked(tmp_path / name).read_bytes()
    assert _stored(tmp_path / name) == _status(unusable)
    if product == "orthophoto":
        assert _stored(tmp_path / "a.sigma.tif") == _status(unusable)
    if product == "contours":
        assert pyogrio.read_info(tmp_path / name, force_feature_count=True)["features"] > 0


@pytest.mark.costly
def test_a_strict_export_refuses_only_an_unusable_map(small_run: Path, unusable: Path, tmp_path: Path) -> None:
    to = tmp_path / "a.ply"
    done = epitransfer("export", unusable, "--to", to, "--strict")
    assert (done.returncode, done.stdout, to.exists()) == (8, "", False)
    # Without its score, the strip is doubted.
    change_manifest(run := copied(small_run, tmp_path / "strip"), lambda manifest: manifest["stages"].pop("score"))
    found = json.loads(epitransfer("export", run, "--to", to, "--strict", "--json", "--jobs", 1).stdout)
    assert (found["verdict"], found["product"]) == ("check", "points")
    assert len(found["verdict_reasons"]) == len(_status(run)[1]) > 0


@pytest.mark.slow
def test_the_verdict_beside_a_csv_file_follows_it(small_run: Path, unusable: Path, tmp_path: Path) -> None:
    to = tmp_path / "a.csv"
    for run in (copied(small_run, tmp_path / "other"), unusable):
        assert epitransfer("export", run, "--to", to, "--overwrite", "--no-strict", "--jobs", 1).returncode == 0
        assert _stored(to) == _status(run)
    (notes := tmp_path / "b.verdict.json").write_text('{"verdict": "mine"}')
    assert (
        "b.verdict.json was kept" in epitransfer("export", unusable, "--to", tmp_path / "b.csv", "--no-strict").stderr
    )
    assert notes.read_text() == '{"verdict": "mine"}'


@pytest.mark.slow
def test_a_strict_run_writes_its_report_but_no_exports(unusable: Path) -> None:
    command = ("run", "--out", unusable, "--from", "report", "--set", 'export.files=[{to="a.ply"}]', "--jobs", 1)
    done = epitransfer(*command, "--strict", "--json")
    found = json.loads(done.stdout)
    assert (done.returncode, found["verdict"]) == (8, "unusable")
    assert not (unusable / "exports").exists()
    assert found["stages"]["report"].endswith(f", {len(found['verdict_reasons'])} serious")
    page = (unusable / "report/index.html").read_text(encoding="utf-8")
    assert '<div class="verdict unusable"' in page
    for text in (
        "accurate to",
        "Absolute vertical",
        "vertical sigma",
        "Predicted vertical error",
        "sigma of the position",
        "too high or too low",
    ):
        assert text not in page
        assert text not in found["accuracy"]
    assert epitransfer(*command, "--no-strict").returncode == 0
    assert _stored(unusable / "exports/a.ply")[0] == "unusable"


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::epitransfer.StaleResultWarning")
def test_volumes_and_comparisons(small_run: Path, unusable: Path, tmp_path: Path) -> None:
    middle = shapely.Point(*(np.median(package.open_run(small_run).points()[axis]) for axis in "xy"))
    area = areas(tmp_path / "a.geojson", list(middle.buffer(8.0).exterior.coords))
    assert epitransfer("volume", unusable, "--area", area, "--no-strict").stdout.endswith("; verdict: unusable\n")
    assert (
        json.loads(epitransfer("volume", unusable, "--area", area, "--json", "--no-strict").stdout)["verdict"]
        == "unusable"
    )
    with pytest.warns(package.VerdictWarning, match="Not converged"):
        package.open_run(unusable).volumes(area, strict=False)
    out = tmp_path / "changes"
    assert epitransfer("compare", small_run, unusable, "--out", out, "--no-strict").stdout.endswith(
        "; verdict: unusable\n"
    )
    assert {_stored(out / name)[0] for name in ("changes.json", "changes.tif", "points.parquet")} == {"unusable"}
    assert "Not converged: in the second flight" in (out / "report.html").read_text(encoding="utf-8")


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::epitransfer.StaleResultWarning")
def test_python(unusable: Path, tmp_path: Path) -> None:
    run = package.open_run(unusable)
    assert run.verdict == "unusable"
    assert run.verdict is package.Verdict.UNUSABLE
    assert run.verdict_reasons[0].startswith("not converged: ")
    with pytest.raises(package.UnusableMapError):
        run.export(tmp_path / "a.ply", strict=True)
    with pytest.raises(package.UnusableMapError):
        package.run(out=unusable, first="report", strict=True, jobs=1)
    with pytest.warns(package.VerdictWarning):
        assert yaml.safe_load(run.export(tmp_path / "lens.yaml", strict=False).read_text())["verdict"] == "unusable"
    change_manifest(unusable, lambda manifest: manifest["stages"].pop("fuse"))
    assert (run.verdict, run.verdict_reasons) == _status(unusable) == (None, [])
