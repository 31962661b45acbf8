"""The shift from national datums to that of globes."""

import math

import pytest
from pyproj import Transformer

from epitransfer.pipeline.core.geodesy.crs import output_transform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.globe import place_on_globe


@pytest.mark.slow
@pytest.mark.parametrize(("datum", "place"), [("SWEREF99", (59.3, 18.0)), ("RGF93 v2b", (47.0, 2.0))])
def test_a_national_datum_of_europe_is_shifted_like_etrs89(datum, place):
    frame = EnuFrame(*place, 100.0, datum, 2025.0)
    globe = place_on_globe(output_transform("auto", frame, "ellipsoidal"))
    # From ETRF97, another realisation, to ITRF2014.
    expected = Transformer.from_crs(7928, 7789).transform(*frame.origin_in_ecef_m, 2025.0)[:3]
    assert math.dist(globe.frame.origin_in_ecef_m, expected) < 0.1
    assert math.dist(frame.origin_in_ecef_m, expected) > 0.8
    assert globe.message.startswith("note")
