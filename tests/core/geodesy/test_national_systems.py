"""Positions and heights in national systems, against PROJ's own program.

Expected values: `echo LAT LON 100 EPOCH | cs2cs -d 4 EPSG:SOURCE EPSG:TARGET`, PROJ 9.9.0 with PROJ-data 1.24.
"""

import json
import os
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path

import numpy as np
import pytest
from pydantic import ValidationError
from pyproj import CRS

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.facts import IngestFacts
from epitransfer.pipeline.core.geodesy.conversion_record import (
    check_same_conversion,
    conversion_warnings,
    map_warnings,
    record_conversion,
)
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, output_transform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.grids import downloaded_grids
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum, with_map_datum
from epitransfer.pipeline.core.geodesy.vertical_datums import Geoid
from epitransfer.pipeline.core.points.reprojection import run_transform
from epitransfer.pipeline.ingest.settings import IngestConfig

TESTS = Path(__file__).parents[2]
ORIGIN = np.zeros(3)
TP01, VIRGINIA, SYDNEY = (49.92226393730, -6.29977752014), (37.5, -78.3), (-33.9, 151.0)
without_grids = pytest.mark.skipif(bool(downloaded_grids()), reason="grids are installed")

# From EPSG:4979, with the EGM96 grid only.
OFFLINE = [
    (27700, TP01, (91487.4250, 11318.4024, 45.9619)),
    (28992, (52.1, 5.4), (155876.8139, 456861.6174, 56.6272)),
    (2056, (46.9, 7.4), (2597056.2022, 1194321.8753, 51.0942)),
    (31256, (48.2, 16.3), (-2388.8051, 340177.5169, 54.9812)),
    (25832, (50.0, 9.0), (500000.0, 5538630.7027, 51.7640)),
    (31370, (50.8, 4.4), (152202.8846, 165505.1349, 54.4600)),
    (2154, (47.0, 2.0), (624015.5355, 6656012.0097, 52.4874)),
    (6595, VIRGINIA, (11540935.4392, 3705668.3339, 132.9061)),
    (7856, SYDNEY, (315073.8836, 6247131.1340, 77.3920)),
    (2193, (-41.2, 174.9), (1759312.8334, 5437300.3792, 86.9135)),
    (6677, (35.7, 139.7), (-12065.9886, -33275.3457, 63.1983)),
    (2100, (38.0, 23.7), (473511.0825, 4205569.5632, 61.5261)),
]
WITH_GRIDS = [
    # Published by Ordnance Survey with OSTN15.
    ("27700+5701", 4937, TP01, None, (91492.146, 11318.804, 46.519)),
    ("28992+5709", 4937, (52.1, 5.4), None, (155876.8227, 456861.5828, 56.6474)),
    ("2056+5728", 4937, (46.9, 7.4), None, (2597056.2022, 1194321.8752, 50.8606)),
    ("31256+5778", 4937, (48.2, 16.3), None, (-2388.9232, 340177.8192, 55.5421)),
    ("25832+7837", 4937, (50.0, 9.0), None, (500000.0, 5538630.7027, 52.1263)),
    ("31370+5710", 4937, (50.8, 4.4), None, (152202.8598, 165504.9781, 57.0490)),
    ("9794+5720", 9781, (47.0, 2.0), None, (624015.5355, 6656012.0097, 53.5820)),
    ("6595+6360", 6319, VIRGINIA, None, (11540935.4392, 3705668.3339, 431.7485)),
    ("7856+5711", 7843, SYDNEY, None, (315073.8836, 6247131.1340, 77.4360)),
    ("2193+7839", 4959, (-41.2, 174.9), None, (1759312.8334, 5437300.3792, 86.4980)),
    ("6677+6695", 6667, (35.7, 139.7), None, (-12065.9886, -33275.3457, 62.9596)),
    ("2959+6647", 4955, (45.4, -75.7), None, (445214.5304, 5027625.1892, 132.5695)),
    ("6595+6360", 7912, VIRGINIA, 2026.0, (11540937.7257, 3705665.2099, 436.0405)),
    ("7856+5711", 7912, SYDNEY, 2026.0, (315073.7802, 6247130.8049, 77.4370)),
]
Place = tuple[float, ...]


def to(
    crs: object, place: Place, datum: str = "auto", epoch: float | None = None, geoid: float | None = None
) -> CrsTransform:
    return output_transform(f"EPSG:{crs}", EnuFrame(*place, 100.0, datum, epoch), "ellipsoidal", geoid)


@pytest.mark.slow
@without_grids
@pytest.mark.parametrize(("code", "place", "expected"), OFFLINE)
def test_after_a_plain_installation(code: int, place: Place, expected: Place) -> None:
    found = to(f"{code}+5773", place)
    assert found.crs_from_enu(ORIGIN) == pytest.approx(expected, abs=0.002)
    assert found.enu_from_crs(np.array(expected)) == pytest.approx(ORIGIN, abs=0.005)


def convert_with_grids(code: str, source: int, place: Place, epoch: float | None) -> list[list[float]]:
    found = [to(code, place, datum, epoch) for datum in [f"EPSG:{source}"] + ["auto"] * (epoch is None)]
    assert not any(one.operation.missing_grids for one in found)
    return [one.crs_from_enu(ORIGIN).tolist() for one in found]


@pytest.mark.slow
def test_with_national_grids() -> None:
    """In a process of its own, since PROJ looks for the folder of the grids only once."""
    code = (
        "from tests.core.geodesy.test_national_systems import WITH_GRIDS, convert_with_grids\n"
        "print([convert_with_grids(*one[:4]) for one in WITH_GRIDS])"
    )
    environment = os.environ | {"PROJ_USER_WRITABLE_DIRECTORY": str(TESTS / "data" / "grids")}
    printed = subprocess.check_output([sys.executable, "-c", code], cwd=TESTS.parent, env=environment)
    for (system, *_, expected), results in zip(WITH_GRIDS, json.loads(printed), strict=True):
        for found in results:
            assert found == pytest.approx(expected, abs=0.001), system


def test_positions_in_itrf_are_shifted_with_their_epoch() -> None:
    geoid18 = 100.0 - 431.7485 * 1200 / 3937
    found = to("6595+6360", VIRGINIA, "ITRF2014", 2026.0, geoid18).crs_from_enu(ORIGIN)
    assert found == pytest.approx((11540937.7257, 3705665.2099, 436.0405), abs=0.001)
    above_ellipsoid = to(6595, VIRGINIA, "ITRF2014", 2026.0).crs_from_enu(ORIGIN)[2]
    assert above_ellipsoid == pytest.approx(436.0405 + geoid18 * 3937 / 1200, abs=0.001)
    found = to(7856, SYDNEY, "ITRF2014", 2026.0).crs_from_enu(ORIGIN)
    assert found[:2] == pytest.approx((315073.7802, 6247130.8049), abs=0.001)
    with pytest.raises(MissingInformationError, match="position_epoch"):
        to(6595, VIRGINIA, "ITRF2014")


def test_logged_heights_above_sea_level_are_not_shifted() -> None:
    up_m = float(Geoid("navd88", -33.0, position_datum="ITRF2014", epoch=2026.0).undulation(*VIRGINIA))
    found = to("6346+5703", VIRGINIA, "ITRF2014", 2026.0, -33.0).crs_from_enu(np.array([0.0, 0.0, up_m]))
    assert found[2] == pytest.approx(100.0, abs=0.001)


def test_positions_without_a_datum_are_taken_in_that_of_the_crs() -> None:
    found = to(2959, (45.4, -75.7))
    assert found.crs_from_enu(ORIGIN) == pytest.approx((445214.5304, 5027625.1892, 100.0), abs=0.001)
    assert "taken as NAD83(CSRS)" in record_conversion(found)["position_datum"]


def test_control_points_give_the_map_their_datum() -> None:
    frame = EnuFrame(*SYDNEY, 100.0)
    surveyed = MapDatum.from_survey(CRS(28356), "control", frame, None).to_record()
    facts = with_map_datum(IngestFacts.of({"origin": asdict(frame)}), surveyed)
    gda94, gda2020 = (run_transform(crs, None, facts).crs_from_enu(ORIGIN) for crs in ("auto", "EPSG:7856"))
    assert gda2020 - gda94 == pytest.approx((315073.7802 - 315073.3031, 6247130.8049 - 6247129.3864, 0.0), abs=0.002)


@pytest.mark.parametrize(
    "wrong", [{"position_datum": "EPSG:27700"}, {"position_datum": "ITRF"}, {"position_epoch": 2024.0}]
)
def test_unclear_datums_are_refused(wrong: dict[str, object]) -> None:
    with pytest.raises(ValidationError, match="ITRF2020"):
        IngestConfig(photos="a", **wrong)


@pytest.mark.parametrize(("place", "is_foreign"), [(VIRGINIA, False), (SYDNEY, True), ((51.3, 12.4), True)])
def test_a_vertical_datum_of_another_region_is_named(place, is_foreign) -> None:
    transform = output_transform("auto", EnuFrame(*place, 0.0), "navd88", -33.0)
    assert any("NAVD88" in text and "outside" in text for text in map_warnings(transform, "again", None)) == is_foreign


@without_grids
def test_missing_grids_are_named() -> None:
    rough = to(27700, TP01)
    (warning,) = conversion_warnings(rough, "again")
    assert "(accuracy 2 m). Run `epitransfer grids uk_os_OSTN15_NTv2_OSGBtoETRS.tif`" in warning
    control = record_conversion(rough, "refine")
    assert not list(map_warnings(rough, "again", control))
    assert "--from refine" in next(map_warnings(to(32629, TP01), "again", control))
    with pytest.raises(MissingInformationError, match=r"grids uk_os_OSGM15_GB\.tif uk_os_OSTN15"):
        to("27700+5701", (52.0, -1.0))
    with pytest.raises(MissingInformationError, match=r"grids us_noaa_g2018u0\.tif;"):
        to("2284+6360", VIRGINIA)
    check_same_conversion(control, None)
    with pytest.raises(MissingInformationError, match=r"move by 4\.7"):
        check_same_conversion(control | {"origin": [91492.146, 11318.804, 100.0]}, None)


@pytest.mark.slow
@pytest.mark.parametrize(("crs", "longitude"), [("+proj=utm +zone=17 +ellps=GRS80", -81.0), ("EPSG:4547", 114.0)])
def test_a_crs_without_a_known_shift(crs: str, longitude: float) -> None:
    found = output_transform(crs, EnuFrame(30.0, longitude, 100.0), "ellipsoidal")
    assert found.crs_from_enu(ORIGIN)[::2] == pytest.approx((500_000.0, 100.0), abs=0.001)
    assert "knows no datum shift" in next(conversion_warnings(found, ""))


def test_an_old_ellipsoid_needs_a_datum() -> None:
    with pytest.raises(MissingInformationError, match="give the EPSG code"):
        output_transform("+proj=utm +zone=17 +ellps=bessel", EnuFrame(*VIRGINIA, 0.0), "ellipsoidal")


@without_grids
def test_a_given_geoid_belongs_to_one_datum() -> None:
    facts = {"origin": asdict(EnuFrame(*VIRGINIA, 100.0)), "height_datum": "navd88"}
    found = [run_transform(f"EPSG:32617+{code}", -31.6, facts) for code in (5703, 5773, 3855)]
    assert [one.crs_from_enu(ORIGIN)[2] for one in found] == pytest.approx([131.6, 132.9061, 131.6], abs=0.002)
    assert [len(list(conversion_warnings(one, ""))) for one in found] == [0, 0, 1]


def test_egm96_across_longitude_180_and_at_gaps() -> None:
    west, east, gap = Geoid("egm96").undulation(
        np.array([-17.0, -17.0, np.nan]), np.array([179.9999, -179.9999, np.nan])
    )
    assert west == pytest.approx(east, abs=0.005)
    assert not np.isfinite(gap)
