"""The times in a list of photos beat the dates of the files, which are 08:12:01, 02 and 03."""

from datetime import UTC, datetime

import pytest

from tests.support.ingesting import flight, ingest

MINUTE_S = datetime(2024, 6, 1, 8, 12, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("listed_s", "expected_s"),
    [
        ([MINUTE_S - 500.0, MINUTE_S - 510.0, MINUTE_S - 504.5], [-500.0, -510.0, -504.5]),
        ([14.0, 12.0, 10.0], [4.0, 2.0, 0.0]),
        ([MINUTE_S] * 3, [1.0, 2.0, 3.0]),
    ],
    ids=["UTC", "from an unknown start", "rounded to minutes"],
)
def test_times(tmp_path, listed_s, expected_s):
    rows = [f"DJI_{k:04d}.JPG,{time_s},{37.5 + k * 4.5e-5},-78.3,150" for k, time_s in enumerate(listed_s, 1)]
    (tmp_path / "list.csv").write_text("\n".join(["image,time,latitude,longitude,altitude", *rows]))
    frames = ingest(flight(tmp_path / "photos"), logs=str(tmp_path / "list.csv")).rows("frames")
    frames.sort(key=lambda frame: frame["frame_id"])
    assert [frame["time"].timestamp() - MINUTE_S for frame in frames] == pytest.approx(expected_s)
