"""The summary, the page, the PDF and the JSON of a run have the same figures."""

import html
import json
import re
from importlib.metadata import version

import numpy as np
import pandas as pd
import pypdfium2
import pytest
import rasterio

from tests.support.browser import chromium, opened
from tests.support.flights import copied, epitransfer
from tests.support.web_page import WebPage

LABELS = {
    "horizontal": "Absolute horizontal",
    "vertical": "Absolute vertical",
    "within": "Relative vertical",
    "shape": "Shape",
    "local": "Noise",
    "scale": "Scale",
    "depth": "Depth on the ray",
}
# Each changes the text of the example's workflow.
RUNS = {
    "LiDAR and checkpoints": (r"\[report\]", "[report]\n[accept]\nvertical_m = 9.0"),
    "LiDAR alone": (r"control_.*", ""),
    "a part": (r"\*\.laz(.*\n)*control_h.*", 'tile_west.laz"'),
    "no reference": (r"(?s)\[score\].*", "[report]"),
    "as logged": ('"flight"', '"none"'),
    "control points": (
        r"(?s)mode =.*",
        'control_points = "gcp_list.txt"\ncontrol_height_datum = "navd88"\n[depth]\n[fuse]\n[report]',
    ),
}


def succeed(*words):
    done = epitransfer(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout


def check_cell(cell, figure):
    """To half of its last digit."""
    if figure is None:
        assert cell in {"unknown", "not measured"}
        return
    number = re.search(r"[\d.]+", cell)[0]
    value = abs(figure["value"]) * (100.0 if figure["is_share"] else 1.0)
    if cell.startswith("under"):
        assert value < float(number)
    else:
        assert float(number) == pytest.approx(value, abs=0.501 * 0.1 ** len(number.partition(".")[2]))


def check_first_screen(page):
    with opened(chromium()) as tab:
        WebPage(tab, page.as_uri())
        table, panel = (
            f"document.getElementById('{key}').getBoundingClientRect().bottom" for key in ("accuracy-table", "overview")
        )
        assert tab.value(f"{table} < Math.min({panel}, innerHeight)")


@pytest.mark.slow
@pytest.mark.parametrize("name", RUNS)
def test_all_outputs_of_a_run_agree(small_flight, small_run, tmp_path, name):
    workflow = re.sub(*RUNS[name], (small_flight / "workflow.toml").read_text("utf-8"))
    (tmp_path / "a.toml").write_text(
        re.sub('"(photos|lidar|gcp)', rf'"{small_flight.as_posix()}/\1', workflow), "utf-8"
    )
    run = copied(small_run, tmp_path / "run")
    said = succeed("run", tmp_path / "a.toml", "--out", run, "--jobs", 1)
    succeed("export", run, "--product", "report", "--to", tmp_path / "a.pdf", "--jobs", 1)
    status = json.loads(succeed("status", run, "--json"))
    source = (run / "report/index.html").read_text("utf-8")
    page = " ".join(html.unescape(re.sub(r"(?s)<script.*?</script>|<[^<>]*>", " ", source)).split())
    pdf = " ".join(
        word
        for sheet in pypdfium2.PdfDocument(tmp_path / "a.pdf")
        for word in sheet.get_textpage().get_text_range().split()
    )

    figures = status["assessment"]
    measured = {"depth": figures["relative_depth"]} | figures["measured"]
    shared = [f"Verdict: {status['verdict']}.", f"EpiTransfer {version('epitransfer')}", "EPSG:32617+5703"]
    for key, label in LABELS.items():
        cells = re.search(rf"(?m)^  {label}   +(.*?)   +(.*)", said).groups()
        check_cell(cells[0], figures["predicted"].get(key))
        check_cell(cells[1], measured.get(key))
        shared.append(" ".join([label, *cells]))
    if name != "as logged":
        adjusted, logged = (
            pd.read_parquet(run / f"{table}.parquet").set_index("frame_id").up_m for table in ("poses", "frames")
        )
        rms = re.search(r"Adjusted minus logged.*?(RMS \S+ \S+ (\S+))", page)
        assert float(rms[2]) == pytest.approx(np.sqrt(np.mean((adjusted - logged) ** 2)), rel=0.01)
        shared.append(rms[1])
    shared += [remark["text"].partition(". ")[0] for remark in figures["remarks"]]
    for text in (page, pdf):
        assert [words for words in shared if words not in text] == []
        assert {*re.findall(r"(\d+) % of the site has measured", text)} == {
            f"{100 * status['gaps']['with_points']:.0f}"
        }
    assert (status["acceptance"] or "") in pdf
    assert str(small_flight) not in source + pdf

    for rows in re.findall(r"(?s)<dl>.*?</dl>", source):
        names = re.findall(r"<dt>(.*?)</dt>", rows)
        assert len(set(names)) == len(names), names
    if chromium():
        check_first_screen(run / "report/index.html")


@pytest.mark.slow
def test_a_far_checkpoint_is_shown_as_typed_and_tested_in_the_delivered_heights(small_flight, small_run, tmp_path):
    crs, *lines = (small_flight / "gcp_list.txt").read_text("utf-8").splitlines()
    rows = [line.split() for line in lines]
    typed = {f"CHK-{row[6].removeprefix('CHK-')}": row[:3] for row in rows}
    far = next(iter(typed))
    typed[far] = [*typed[far][:2], f"{float(typed[far][2]) + 12.00001:.5f}"]
    marks = [(f"CHK-{row[6].removeprefix('CHK-')}", row[3:6]) for row in rows]
    listed = [crs, *(" ".join([*typed[name], *mark, name]) for name, mark in marks)]
    (tmp_path / "list.txt").write_text("\n".join(listed), "utf-8")
    run = copied(small_run, tmp_path / "run")
    settings = f"--set=score.control_points={tmp_path / 'list.txt'}", "--set=accept.vertical_m=5 ft"
    assert epitransfer("run", "--out", run, "--jobs", 1, *settings).returncode == 8
    succeed("export", run, "--product", "surface", "--to", tmp_path / "dsm.tif", "--jobs", 1, "--no-strict")

    page = (run / "report/index.html").read_text("utf-8")
    lines = page.partition("Error DSM")[2].partition("Mean")[0].splitlines()
    table = [re.findall(r"<t[dh][^>]*>(.*?)<", line) for line in lines if "CHK-" in line]
    assert re.fullmatch(rf"{far} \(1[23] m off\)", table[0][0])
    assert table[0][3] == typed[far][2]
    # Some points are marked in too few photos.
    x, y, z = np.array([typed[row[0].split()[0]] for row in table], float).T
    with rasterio.open(tmp_path / "dsm.tif") as file:
        heights = np.ravel(list(file.sample(zip(x, y, strict=True), indexes=1)))
    assert np.median(np.abs([float(row[7]) for row in table] - (heights - z))) < 0.03
    assert "to meet" not in page
    rmse_m = float(re.search(r"surface \(DSM\) has an RMSE of ([\d.]+) m", page)[1])
    assert rmse_m == pytest.approx(np.sqrt(np.mean((heights - z) ** 2)), rel=0.05)
