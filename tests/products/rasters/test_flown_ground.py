"""The coverage is a share of what was flown or asked for, whatever the points show."""

import json

import pyarrow.parquet as pq
import pytest
import shapely
from PIL import Image
from pyproj import Transformer

from tests.support.flights import copied, epitransfer


def map_photos(photos, run, *settings):
    done = epitransfer("run", "--photos", photos, "--out", run, "--jobs", 1, "--json", *settings)
    return done.returncode, json.loads(done.stdout)["gaps"]


@pytest.mark.slow
def test_photos_that_give_no_points_lower_the_coverage(survey, tmp_path):
    photos = copied(survey[0], tmp_path / "photos")
    _, whole = map_photos(photos, tmp_path / "whole")
    files = sorted(photos.rglob("*.[jJ][pP][gG]"))
    for file in files[len(files) // 2 :]:
        with Image.open(file) as photo:
            tags = {key: photo.info[key] for key in ("exif", "xmp") if key in photo.info}
            blank = Image.new("RGB", photo.size, "grey")
        blank.save(file, **tags)
    lenient = [f"--set={stage}.max_failed_share=1" for stage in ("pair", "match", "depth")]
    code, half = map_photos(photos, tmp_path / "half", *lenient, f"--set=accept.coverage={0.9 * whole['coverage']}")
    assert code == 8
    assert 0.3 < half["coverage"] / whole["coverage"] < 0.8
    # This share is of the points' own outline, which shrinks with them.
    assert half["with_points"] > whole["with_points"] - 0.1


@pytest.mark.slow
def test_an_area_beside_the_map_counts_as_missing(survey, tmp_path):
    def cover(*boxes):
        outlines = [shapely.transform(box, to_degrees.transform, interleaved=False) for box in boxes]
        features = [{"type": "Feature", "geometry": one.__geo_interface__} for one in outlines]
        (tmp_path / "a.geojson").write_text(json.dumps({"type": "FeatureCollection", "features": features}))
        limits = "--set=accept.coverage=0", f"--set=export.area={tmp_path / 'a.geojson'}"
        _, gaps = map_photos(survey[0], tmp_path / "run", *limits, '--set=export.files=[{to="a.csv"}]')
        assert gaps["coverage_of"] == "the area"
        return gaps["coverage"]

    map_photos(survey[0], tmp_path / "run")
    file = next((tmp_path / "run/points").glob("*.parquet"))
    crs = json.loads(pq.read_schema(file).metadata[b"geo"])["columns"]["geometry"]["crs"]
    to_degrees = Transformer.from_crs(json.dumps(crs), "OGC:CRS84", always_xy=True)
    x, y = pq.read_table(file, columns=["x", "y"]).to_pandas().median()
    on_map, beside = (shapely.box(east - 5.0, y - 5.0, east + 5.0, y + 5.0) for east in (x, x + 300.0))
    assert (inside := cover(on_map)) > 0.9
    assert cover(on_map, beside) == pytest.approx(inside / 2.0, abs=0.03)
