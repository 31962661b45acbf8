"""What the customer gets: the overview, and the PDF as PDFium reads it."""

import json
import re

import laspy
import numpy as np
import pyarrow.parquet as pq
import pypdfium2
import pytest
import shapely
from PIL import Image
from scipy.spatial import KDTree

from epitransfer.pipeline.inputs.readers.text.outlines import SkippedOutline
from epitransfer.pipeline.products.measuring.areas import Area
from epitransfer.pipeline.products.report import pdf
from epitransfer.pipeline.products.report.accuracy_statement import describe_accuracy
from epitransfer.pipeline.products.report.map_layers import build_map_layers, find_surface
from epitransfer.pipeline.products.report.summary import build_overview, report_numbers
from epitransfer.pipeline.quality.verdict import Doubt, Judgement, VerdictReason
from tests.support.flights import copied, epitransfer, make_unusable, middle_of
from tests.support.report_figures import gathered

MARKUP = '#read("/x") *b* <i>$a$</i> \\ @r Łódź Γεω Геодезия'
OPERATOR_WORDS = r"\b(ingest|pair|match|refine|fuse|score|report)\.[a-z]|epitransfer|--[a-z]|quality 4"
SCALE = 4


def pages_of(file):
    return [" ".join(page.get_textpage().get_text_range().split()) for page in pypdfium2.PdfDocument(file)]


def write_squares(file, squares):
    features = [
        {"type": "Feature", "properties": {"name": name}, "geometry": shapely.box(*box).__geo_interface__}
        for name, box in squares.items()
    ]
    crs = {"type": "name", "properties": {"name": "EPSG:32617"}}
    file.write_text(json.dumps({"type": "FeatureCollection", "crs": crs, "features": features}))
    return file


def find_label(page, label):
    """The middle of the first such text, in pixels of the rendered page."""
    text = page.get_textpage()
    first, count = text.search(label).get_next()
    left, bottom, right, top = np.array([text.get_charbox(k, loose=True) for k in range(first, first + count)]).T
    return SCALE * np.array([left.min() + right.max(), 2 * page.get_height() - bottom.min() - top.max()]) / 2.0


@pytest.fixture(scope="module")
def numbers(small_run):
    return report_numbers(gathered(small_run))


@pytest.mark.parametrize("doubt", Doubt)
def test_every_doubt_is_told_without_settings(numbers, small_run, doubt):
    judgement = Judgement((VerdictReason(doubt, "set refine.mode"),))
    overview = build_overview(numbers | {"judgement": judgement})
    assert len(overview.doubts[0].split()) > 5
    assert not re.search(OPERATOR_WORDS, str(overview))
    assert {"Area", "Resolution (GSD)", "Coordinate system", "Shift"} <= dict(overview.lines).keys()
    assert all(cell in describe_accuracy(gathered(small_run).records) for cell in overview.table[1])


def test_a_prediction_is_called_one(small_run):
    table = build_overview(report_numbers(gathered(small_run, "score", "scores"))).table
    assert [row[2] for row in table] == ["measured"] + ["not measured"] * 7


@pytest.mark.slow
def test_the_heights_of_the_tools_are_within_their_sigmas(small_run, small_flight):
    surface = find_surface(build_map_layers(gathered(small_run)))
    lidar = np.concatenate([laspy.read(tile).xyz for tile in (small_flight / "lidar").iterdir()])
    cells, inside = surface.grid.cell_numbers(lidar)
    errors = (surface.values.ravel()[cells] - lidar[inside, 2])[surface.is_measured.ravel()[cells]]
    sigmas = surface.sigmas_m.ravel()[cells][surface.is_measured.ravel()[cells]]
    assert np.mean(np.abs(errors[np.isfinite(errors)]) < 2.0 * sigmas[np.isfinite(errors)]) > 0.9
    assert 0.9 < np.median(sigmas) / np.median(pq.read_table(small_run / "points")["sigma_z_m"]) < 1.5


@pytest.mark.costly
def test_the_tools_have_a_height_at_every_point_on_the_map_and_none_far_from_all(small_run):
    surface = find_surface(build_map_layers(gathered(small_run)))
    table = pq.read_table(small_run / "points", columns=["x", "y"])
    points, shown = np.column_stack([table["x"], table["y"]]), np.isfinite(surface.values)
    middles = np.stack(np.meshgrid(*surface.grid.centres()), axis=-1)[shown]
    cells_away = KDTree(points).query(middles, p=np.inf)[0] / surface.grid.cell
    has_height = (surface.is_measured & np.isfinite(surface.sigmas_m))[shown]
    assert has_height[cells_away < 1.4].mean() > 0.99
    assert has_height[cells_away < 0.5].all()
    assert (cells_away > 1.6).any()
    assert not has_height[cells_away > 1.6].any()


@pytest.mark.slow
def test_the_pdf_draws_checkpoints_and_ends_with_the_lens(small_run, small_flight, tmp_path):
    run, listed = copied(small_run, tmp_path / "run"), tmp_path / "list.txt"
    listed.write_text((small_flight / "gcp_list.txt").read_text().replace("gcp01", "CHK-gcp01"))
    settings = f"--set=refine.control_points={listed}", "--set=refine.control_height_datum=navd88"
    assert epitransfer("run", "--out", run, "--to", "fuse", *settings, "--jobs", 1).returncode == 0
    assert epitransfer("export", run, "--to", tmp_path / "site.pdf").returncode == 0
    first, *others = pages_of(tmp_path / "site.pdf")
    assert all(text in first for text in ("CHK-gcp01", "Checkpoint."))
    assert " ".join(others).index("Appendix: Lens") > " ".join(others).index("Heights of the surface")


@pytest.mark.costly
def test_the_pdf_has_the_users_texts_and_volumes_at_their_place(small_run, tmp_path):
    run, (x, y) = copied(small_run, tmp_path / "run"), middle_of(small_run)
    piles = write_squares(tmp_path / "piles.json", {"#pile *1*": (x - 4, y - 3, x + 4, y + 3)})
    Image.new("RGB", (60, 20), (255, 0, 255)).save(tmp_path / "logo.png")
    settings = {"title": MARKUP, "team": "Ölçüm & <b>", "logo": tmp_path / "logo.png", "outlines": piles}
    words = [word for key, value in settings.items() for word in ("--set", f"report.{key}={value}")]
    listed = 'export.files=[{to="site.pdf"}]'
    done = epitransfer("run", "--out", run, "--from", "report", *words, "--set", listed, "--jobs", 1)
    assert done.returncode == 0, done.stderr
    first, *others = pages_of(file := run / "exports" / "site.pdf")
    assert 1 <= len(others) <= 3
    assert all(text in first for text in (MARKUP, "Ölçüm & <b>", "Verdict: ", "UTM zone 17N"))
    assert not re.search(OPERATOR_WORDS, " ".join([first, *others]))
    assert "focal length (px)" in " ".join(others)
    (pile,) = json.loads(epitransfer("volume", run, "--area", piles, "--json").stdout)["areas"]
    area, volume = re.search(r"#pile \*1\* (\S+) (\S+)", others[0].replace("\N{MINUS SIGN}", "-")).groups()
    assert float(area) == pytest.approx(48.0, abs=0.1)
    assert float(volume) == pytest.approx(pile["volume_m3"], abs=0.06 * pile["sigma_m3"])

    # The outline lies where the labels of the axes say, and the scale bar fits both.
    page = pypdfium2.PdfDocument(file)[0]
    picture = np.asarray(page.render(scale=SCALE).to_pil().convert("RGB"))
    assert (picture == (255, 0, 255)).all(axis=2).sum() > 1000
    drawn = np.argwhere((picture == (255, 212, 0)).all(axis=2))[:, ::-1]
    for axis, pattern, ends in ((0, r" (738,\d+)", (x - 4, x + 4)), (1, r" (4,153,\d+)", (y + 3, y - 3))):
        labels = re.findall(pattern, first)
        at = [find_label(page, label)[axis] for label in labels]
        fit = np.polyfit(at, [float(label.replace(",", "")) for label in labels], 1)
        # The line is 1.1 pt wide, and its middle is the outline.
        inset_px = SCALE * 1.1 / 2.0 - 0.5
        sides_px = [drawn[:, axis].min() + inset_px, drawn[:, axis].max() - inset_px]
        assert np.polyval(fit, sides_px) == pytest.approx(ends, abs=0.2)
    bar_m = re.search(r" 0 (\d+) m N ", first)[1]
    right, row = find_label(page, f"{bar_m} m").astype(int)
    dark = picture[row - 15 : row + 15, :right].max(axis=2) < 70
    assert dark.sum(axis=1).max() * abs(fit[0]) == pytest.approx(float(bar_m), rel=0.03)

    # A workflow writes it again if the outlines change.
    write_squares(piles, {"other": (x - 4, y - 4, x + 4, y + 4)})
    assert epitransfer("run", "--out", run, "--from", "report", "--jobs", 1).returncode == 0
    assert "other 64.0" in pages_of(file)[1]


@pytest.mark.slow
def test_an_area_cuts_the_map_and_a_boundary_has_no_volume(small_run, tmp_path):
    (x, y), file = middle_of(small_run), tmp_path / "site.pdf"
    command = ("export", small_run, "--product", "report", "--to", file, "--overwrite", "--jobs", 1, "--area")
    done = epitransfer(*command, write_squares(tmp_path / "a.json", {"pile": (x - 5, y - 4, x + 5, y + 4)}))
    assert "with 1 volume" in done.stdout, done.stderr
    assert float(re.search(r"Area (\S+) m²", pages_of(file)[0])[1]) == pytest.approx(80.0, rel=0.1)
    done = epitransfer(*command, write_squares(tmp_path / "a.json", {"site": (x - 90, y - 90, x + 90, y + 90)}))
    assert "boundary of the site" in done.stderr
    assert "Volumes" not in pages_of(file)[1]
    before = file.read_bytes()
    done = epitransfer(*command, write_squares(tmp_path / "a.json", {"far": (x + 900, y, x + 910, y + 10)}))
    assert (done.returncode, file.read_bytes()) == (5, before)


@pytest.mark.slow
def test_an_unusable_map_states_no_accuracy(small_run, tmp_path):
    run, (x, y) = copied(small_run, tmp_path / "run"), middle_of(small_run)
    make_unusable(run)
    piles = write_squares(tmp_path / "a.json", {"pile": (x - 5, y - 4, x + 5, y + 4)})
    assert epitransfer("export", run, "--to", tmp_path / "a.pdf", "--area", piles, "--jobs", 1).returncode == 0
    pages = pages_of(tmp_path / "a.pdf")
    assert all("Verdict: unusable" in page for page in pages)
    assert not re.search(r"(?i)sigma|accurate to|RMSE|±", " ".join(pages))


@pytest.mark.slow
def test_long_tables_odd_names_and_a_map_without_ground(small_run, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(pdf, "build_map_layers", lambda *_, **__: ())
    ring = middle_of(small_run) + np.array([[0.0, 0.0], [2.0, 0.0], [0.0, 2.0]])
    volumes = [SkippedOutline(f"pile {number}", "") for number in range(400)]
    options = pdf.PdfOptions("x" * 300 + " \U0010fffd", outlines=[Area("\ud800\0", (ring,))], volumes=volumes)
    assert pdf.write_pdf(gathered(small_run), options, tmp_path / "a.pdf", verdict=Judgement()) == 4
    text, said = " ".join(pages_of(tmp_path / "a.pdf")), capsys.readouterr().err
    assert text.count("not measured") + int(re.search(r"(\d+) rows left out", text)[1]) == 400
    assert "The points from above" in text
    assert "of its 400 rows" in said
    assert "Install a font" in said
    pdf.write_pdf(gathered(small_run), options, tmp_path / "b.pdf", verdict=Judgement())
    assert (tmp_path / "a.pdf").read_bytes() == (tmp_path / "b.pdf").read_bytes()


@pytest.mark.slow
@pytest.mark.parametrize("content", [None, b"", b"<svg/>", b"\x89PNG\r\n\x1a\n" + bytes(40)])
def test_a_logo_that_is_no_picture(small_run, tmp_path, content):
    run, logo = copied(small_run, tmp_path / "run"), tmp_path / "logo.png"
    if content is not None:
        logo.write_bytes(content)
    done = epitransfer("report", run, "--set", f"report.logo={logo}", "--jobs", 1)
    assert done.returncode == (0 if content is None else 3)
    assert "report.logo" in done.stderr
