"""A refused and an accepted map have the same answer, with the same figures, in every output."""

import html
import json
import re

import laspy
import pyarrow.parquet as pq
import pypdfium2
import pytest
import rasterio

from tests.support.flights import copied, epitransfer

EXPORTS = {
    "a.pdf": "report",
    "site": "webmap",
    "a.laz": "points",
    "a.csv": "points",
    "a.ply": "points",
    "a.parquet": "points",
    "a.tif": "surface",
    "a.dxf": "contours",
    "a.yaml": "camera",
}


def read_page(path):
    text = re.sub(r"(?s)<(script|style).*?</\1>|<[^<>]*>", " ", path.read_text("utf-8"))
    return " ".join(html.unescape(text).split())


def read_sheets(path):
    return [" ".join(sheet.get_textpage().get_text_range().split()) for sheet in pypdfium2.PdfDocument(path)]


def squeeze(text):
    """Lines break after any hyphen."""
    return re.sub(r"[^\w.=]", "", text)


@pytest.mark.slow
@pytest.mark.parametrize(("limit_m", "is_accepted"), [(0.001, False), (9.0, True)])
def test_every_output_has_the_acceptance_first(small_run, tmp_path, limit_m, is_accepted):
    run, out = copied(small_run, tmp_path / "run"), tmp_path / "deliveries/a"
    done = epitransfer("run", "--out", run, f"--set=accept.vertical_m={limit_m}", "--jobs", 1, "--json")
    assert done.returncode == (0 if is_accepted else 8), done.stderr
    stated = {key: json.loads(done.stdout)[key] for key in ("accepted", "acceptance")}
    answer, _, evidence = stated["acceptance"].partition(": ")
    assert (stated["accepted"], answer) == (is_accepted, "Accepted" if is_accepted else "Not accepted")
    assert re.search(rf"vertical error is (up to )?[\d.]+ m.*accept.vertical_m = {limit_m}", evidence)

    out.mkdir(parents=True)
    options = ["--jobs", 1] if is_accepted else ["--jobs", 1, "--no-strict"]
    # A surface adds its own test to the sentence.
    of_map = stated["acceptance"].removesuffix(".")
    records = [json.loads(epitransfer("status", run, "--json").stdout)]
    for name, product in EXPORTS.items():
        done = epitransfer("export", run, "--product", product, "--to", out / name, "--json", *options)
        assert done.returncode == 0, done.stderr
        assert is_accepted or done.stderr.count(of_map) == 1
        records.append(json.loads(done.stdout))
    records.append(json.loads((out / "a.verdict.json").read_text("utf-8")))
    records.append(json.loads(laspy.read(out / "a.laz").vlrs.get_by_id("EpiTransfer")[0].record_data))
    with rasterio.open(out / "a.tif") as raster:
        tags = [
            raster.tags(),
            {key.decode(): one.decode() for key, one in pq.read_schema(out / "a.parquet").metadata.items()},
        ]
    records += [one | {"accepted": json.loads(one["accepted"])} for one in tags]
    done = epitransfer("collect", run, "--to", tmp_path / "dataset")
    assert done.returncode == (0 if is_accepted else 8), done.stderr
    records += pq.read_table(tmp_path / "dataset/flights.parquet").to_pylist() if is_accepted else []
    assert {(one["accepted"], one["acceptance"][: len(of_map)]) for one in records} == {(is_accepted, of_map)}
    for name in ("a.ply", "a.dxf", "a.yaml"):
        assert re.search(rf"(?s)accepted {str(is_accepted).lower()}.*verdict".encode(), (out / name).read_bytes())

    sheets = read_sheets(out / "a.pdf")
    assert all(f"{answer} · Verdict" in sheet for sheet in sheets)
    for text in (epitransfer("status", run, "--verbose").stdout, read_page(run / "report/index.html"), sheets[0]):
        assert squeeze(of_map) in squeeze(text.partition("Verdict: ")[0])
    assert of_map in read_page(out / "site/index.html")
    assert epitransfer("sites", run, "--to", out.parent, *options).returncode == 0
    assert f"{answer}. Verdict" in read_page(out.parent / "index.html")
    for page in (run / "report/index.html", out / "site/index.html", out.parent / "index.html"):
        assert is_accepted or not re.search(r'class="(verdict )?good"', page.read_text("utf-8"))
