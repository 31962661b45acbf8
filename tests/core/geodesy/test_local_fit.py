"""Polynomials from a CRS to the local frame against PROJ itself."""

from __future__ import annotations

import numpy as np
import pyproj
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from epitransfer.pipeline.core.geodesy.crs import MAX_ERROR_M, CrsTransform, PolynomialTransform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame


@pytest.mark.slow
@settings(max_examples=15, deadline=None)
@given(
    st.floats(-70.0, 70.0),
    st.floats(-179.0, 179.0),
    st.floats(-50.0, 3000.0),
    st.floats(50.0, 3000.0),
    st.sampled_from(["utm", "feet", "geographic"]),
    st.integers(0, 2**32 - 1),
)
def test_any_place_as_proj_has_it(
    latitude: float, longitude: float, height: float, size_m: float, kind: str, seed: int
) -> None:
    frame = EnuFrame(latitude, longitude, height)
    zone = int((longitude + 180.0) // 6.0) + 1
    utm = pyproj.CRS(f"EPSG:{(32600 if latitude >= 0.0 else 32700) + zone}").to_3d()
    crs = {
        "utm": utm,
        "feet": pyproj.CRS(f"+proj=tmerc +lat_0={latitude} +lon_0={longitude} +datum=WGS84 +units=us-ft").to_3d(),
        "geographic": pyproj.CRS("EPSG:4979"),
    }[kind]
    transform = CrsTransform(crs, frame, "ellipsoidal", None)
    corners = transform.crs_from_enu(np.array([[-size_m, -size_m, -100.0], [size_m, size_m, 200.0]]))
    lower, upper = corners.min(axis=0), corners.max(axis=0)
    fit = PolynomialTransform.fit(transform, lower, upper)
    points = np.random.default_rng(seed).uniform(lower, upper, (400, 3))
    found = fit.enu_from_crs(points.T, transform).T
    assert found == pytest.approx(transform.enu_from_crs(points), abs=2.0 * MAX_ERROR_M)


def test_outside_its_box_it_asks_proj() -> None:
    frame = EnuFrame(37.5, -78.3, 120.0)
    transform = CrsTransform(pyproj.CRS("EPSG:32617").to_3d(), frame, "ellipsoidal", None)
    lower, upper = transform.crs_from_enu(np.array([[-100.0, -100.0, -50.0], [100.0, 100.0, 50.0]]))
    fit = PolynomialTransform.fit(transform, lower, upper)
    assert fit.coefficients is not None
    far = upper + np.array([[20_000.0, 5_000.0, 3_000.0]])
    found = fit.enu_from_crs(far.T, transform).T
    assert found == pytest.approx(transform.enu_from_crs(far), abs=1e-6)
