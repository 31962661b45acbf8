"""Which of two surveys of the same ground is used. `test_scored_runs` has the way through the stages."""

from datetime import date
from unittest import mock

import laspy
import numpy as np
import pytest

from epitransfer.pipeline.inputs.readers.lidar.tiles import read_tile
from epitransfer.pipeline.score.lidar_store import LidarSurvey
from epitransfer.pipeline.score.surveys import choose_survey

GROUND = np.random.default_rng(0).uniform((-30.0, -30.0, 0.0), (30.0, 30.0, 1.0), (500, 3))
EVERYWHERE = {2011: GROUND, 2023: GROUND}


def choose(folder, returns_by_year, dated_by, flown=date(2024, 6, 1)):
    """The years of the tiles that are used, and the one warning."""
    tiles = []
    for year, returns in returns_by_year.items():
        tile = laspy.create(point_format=6, file_version="1.4")
        tile.x, tile.y, tile.z = returns.T
        if dated_by == "header":
            tile.header.creation_date = date(year, 3, 1)
        elif dated_by == "returns":
            tile.header.global_encoding.gps_time_type = laspy.header.GpsTimeType.STANDARD
            tile.gps_time[:] = (date(year, 3, 1) - date(1980, 1, 6)).total_seconds() - 1e9
        tile.write(path := folder / f"{year}.laz")
        tiles.append(read_tile(path, local=True))
    warnings = []
    chosen = choose_survey(mock.Mock(warn=warnings.append), LidarSurvey(tuple(tiles)), GROUND, flown)
    (warning,) = warnings
    return [int(tile.path.stem) for tile in chosen.tiles], warning


@pytest.mark.parametrize("dated_by", ["header", "returns"])
@pytest.mark.parametrize(("flown", "year"), [(date(2024, 6, 1), 2023), (date(2013, 6, 1), 2011), (None, 2023)])
def test_the_survey_nearest_to_the_flight_is_used(tmp_path, dated_by, flown, year):
    used, warning = choose(tmp_path, EVERYWHERE, dated_by, flown)
    assert used == [year]
    assert f"that of {year}-03 is used" in warning


def test_without_dates_both_are_used_and_named(tmp_path):
    used, warning = choose(tmp_path, EVERYWHERE, None)
    assert used == [2011, 2023]
    assert "no date tells them apart" in warning


def test_two_surveys_that_share_a_strip_are_named(tmp_path):
    east_m = GROUND[:, 0]
    used, warning = choose(tmp_path, {2011: GROUND[east_m < 3.0], 2023: GROUND[east_m > -3.0]}, "header")
    assert used == [2011, 2023]
    assert "of the map, where both are used" in warning
