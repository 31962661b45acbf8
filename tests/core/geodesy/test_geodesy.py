"""The local frame, vertical datums and the output CRS, against PROJ's own pipelines."""

import pickle
from pathlib import Path

import numpy as np
import pyproj
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from epitransfer.pipeline.core.errors import InputError, MissingInformationError, UsageError
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, output_transform, utm_or_ups_crs
from epitransfer.pipeline.core.geodesy.enu import EnuFrame, ecef_from_geodetic, geodetic_from_ecef
from epitransfer.pipeline.core.geodesy.vertical_datums import DATUMS, Geoid, height_datum_from_crs, parse_height_datum
from tests.support.files.geoid_grids import write_gtx

# Longitude -78.3 is 2.7 degrees east of zone 17's central meridian: 1.64 degrees of grid convergence.
SITE = EnuFrame(37.5, -78.3, 120.0)
ORIGIN = np.zeros(3)
latitudes = st.floats(-90.0, 90.0)
longitudes = st.floats(-180.0, 180.0)


def ring(radius_m: float) -> np.ndarray:
    angle = np.radians(np.arange(0, 360, 15.0))
    return np.stack([radius_m * np.cos(angle), radius_m * np.sin(angle), 10.0 * np.sin(3 * angle)], axis=-1)


def proj_utm(frame: EnuFrame, points: np.ndarray, zone: int) -> np.ndarray:
    """UTM of ENU points by PROJ alone."""
    origin = f"+lat_0={frame.latitude_deg!r} +lon_0={frame.longitude_deg!r} +h_0={frame.height_m!r}"
    chain = pyproj.Transformer.from_pipeline(
        f"+proj=pipeline +step +inv +proj=topocentric +ellps=WGS84 {origin} +step +inv +proj=cart +ellps=WGS84 "
        f"+step +proj=utm +zone={zone} +ellps=WGS84"
    )
    return np.stack(chain.transform(*points.T), axis=-1)


@pytest.fixture
def sloping_geoid(tmp_path: Path) -> Path:
    north, east = np.mgrid[0:5, 0:5]
    # A space in the name: PROJ strings need quotes for it.
    return write_gtx(tmp_path / "a geoid.gtx", -33.0 + 0.4 * north + 0.1 * east**2, lat=37.0, lon=-79.0, step=0.25)


class TestFrame:
    def test_ecef_is_projs(self) -> None:
        rng = np.random.default_rng(1)
        lat, lon, h = rng.uniform(-90, 90, 2000), rng.uniform(-180, 180, 2000), rng.uniform(-11e3, 4e5, 2000)
        oracle = pyproj.Transformer.from_crs("EPSG:4979", "EPSG:4978", always_xy=True).transform(lon, lat, h)
        assert np.abs(ecef_from_geodetic(lat, lon, h) - np.stack(oracle, axis=-1)).max() < 5e-9

    @pytest.mark.parametrize(
        ("lat", "lon"), [(90.0, 0.0), (-90.0, 0.0), (0.0, 180.0), (1e-13, -180.0), (89.9999999, 7.0)]
    )
    def test_geodetic_at_the_poles_and_the_equator(self, lat: float, lon: float) -> None:
        back = geodetic_from_ecef(ecef_from_geodetic(lat, lon, 321.5))
        assert np.linalg.norm(ecef_from_geodetic(*back) - ecef_from_geodetic(lat, lon, 321.5)) < 5e-9
        assert abs(back[2] - 321.5) < 5e-9

    def test_enu_is_projs_topocentric(self) -> None:
        points = np.concatenate([ring(50.0), ring(3000.0)])
        chain = pyproj.Transformer.from_pipeline(
            "+proj=pipeline +step +proj=unitconvert +xy_in=deg +xy_out=rad +step +proj=cart +ellps=WGS84 "
            f"+step +proj=topocentric +ellps=WGS84 +lat_0={SITE.latitude_deg} +lon_0={SITE.longitude_deg} "
            f"+h_0={SITE.height_m}"
        )
        lat, lon, h = SITE.geodetic_from_enu(points)
        oracle = np.stack(chain.transform(lon, lat, h), axis=-1)
        assert np.abs(oracle - points).max() < 1e-8

    @settings(deadline=None)
    @given(latitudes, longitudes, st.floats(-400.0, 9000.0), st.floats(-5000.0, 5000.0), st.floats(-5000.0, 5000.0))
    def test_round_trip_anywhere(self, lat: float, lon: float, h: float, east: float, north: float) -> None:
        frame = EnuFrame(lat, lon, h)
        point = np.array([east, north, 77.0])
        assert np.abs(frame.enu_from_geodetic(*frame.geodetic_from_enu(point)) - point).max() < 1e-7


class TestGridConvergence:
    """The site at 1.6 degrees of convergence."""

    @pytest.mark.parametrize("radius_m", [50.0, 100.0, 200.0])
    def test_points_agree_with_an_independent_pipeline(self, radius_m: float) -> None:
        points = ring(radius_m)
        found = output_transform("auto", SITE, "ellipsoidal").crs_from_enu(points)
        assert np.abs(found - proj_utm(SITE, points, 17)).max() < 1e-6

    def test_jacobian_holds_convergence_and_scale(self) -> None:
        jacobian = output_transform("auto", SITE, "ellipsoidal").jacobian(ORIGIN)
        assert np.degrees(np.arctan2(jacobian[1, 0], jacobian[0, 0])) == pytest.approx(1.6444, abs=1e-3)
        # The grid's scale on the ellipsoid, by PROJ, and what 120 m above it take off.
        grid = pyproj.Proj("EPSG:32617").get_factors(SITE.longitude_deg, SITE.latitude_deg).parallel_scale
        prime_vertical = 6378137.0 / np.sqrt(1.0 - 0.00669438 * np.sin(np.radians(37.5)) ** 2)
        assert grid > 1.0002
        assert np.hypot(*jacobian[:2, 0]) == pytest.approx(grid * prime_vertical / (prime_vertical + 120.0), abs=2e-8)
        assert jacobian[2] == pytest.approx([0.0, 0.0, 1.0], abs=1e-8)


class TestOutputCrs:
    @pytest.mark.slow
    @settings(deadline=None, max_examples=60)
    @given(latitudes, longitudes, st.floats(-100.0, 5000.0))
    def test_auto_round_trips_anywhere(self, lat: float, lon: float, h: float) -> None:
        frame = EnuFrame(lat, lon, h)
        crs = output_transform("auto", frame, "ellipsoidal")
        points = ring(150.0)
        assert np.abs(crs.enu_from_crs(crs.crs_from_enu(points)) - points).max() < 1e-6
        # UPS has the pole at 2,000 km east; UTM is left behind at most 1,120 km from it.
        polar = not -80.0 <= lat < 84.0
        assert crs.crs_from_enu(ORIGIN)[0] == pytest.approx(*((2e6, None, 1.2e6) if polar else (5e5, None, 3.4e5)))
        assert crs.crs_from_enu(ORIGIN)[2] == pytest.approx(h, abs=1e-6)

    @pytest.mark.parametrize(
        ("lat", "lon", "code"),
        [
            (37.5, -78.3, 32617), (-33.9, 151.2, 32756), (0.0, 180.0, 32601), (10.0, 179.9, 32660),
            # Bergen, and Svalbard from west to east.
            (60.4, 5.3, 32632), (78.0, 8.9, 32631), (78.2, 15.6, 32633), (79.0, 21.0, 32635), (78.0, 33.1, 32637),
            (60.4, 2.9, 32631), (71.9, 8.9, 32632), (-60.0, 5.3, 32731),
            (84.0, 0.0, 5041), (90.0, 12.0, 5041), (-80.0, 0.0, 32731), (-80.1, 0.0, 5042), (-90.0, 0.0, 5042),
        ],
    )  # fmt: skip
    def test_auto_is_the_zone_of_the_site(self, lat: float, lon: float, code: int) -> None:
        assert utm_or_ups_crs(EnuFrame(lat, lon, 0.0)).to_epsg() == code

    @pytest.mark.parametrize(("lat", "codes"), [(88.0, (5041, 32661)), (-88.0, (5042, 32761))])
    def test_polar_crs_are_x_before_y_whatever_their_axes_say(self, lat: float, codes: tuple[int, int]) -> None:
        """Along the meridian of 90 degrees east x grows away from the pole, and y is the pole's."""
        for code in codes:
            x, y, _ = output_transform(f"EPSG:{code}", EnuFrame(lat, 90.0, 0.0), "ellipsoidal").crs_from_enu(ORIGIN)
            assert x == pytest.approx(2_000_000 + 222_000, abs=1500)
            assert y == pytest.approx(2_000_000, abs=1e-3)

    def test_auto_takes_the_vertical_part_of_the_source(self) -> None:
        assert "ellipsoidal" in str(output_transform("auto", SITE, "ellipsoidal").crs.to_json_dict()).lower()
        compound = output_transform("auto", SITE, "egm96")
        assert compound.crs.is_compound
        assert compound.crs.sub_crs_list[1].to_epsg() == 5773
        assert compound.crs_from_enu(ORIGIN)[2] == pytest.approx(SITE.height_m)
        assert pyproj.CRS.from_wkt(compound.crs.to_wkt("WKT2_2019")) == compound.crs

    def test_heights_made_ellipsoidal_go_back_by_the_geoid(self) -> None:
        crs = output_transform("auto", SITE, "ellipsoidal", -32.5, source_datum="egm96")
        assert crs.crs_from_enu(ORIGIN)[2] == pytest.approx(120.0 + 32.5)
        assert "-32.5" in crs.height_note

    def test_takeoff_heights_get_a_vertical_crs_of_their_own(self) -> None:
        crs = output_transform("auto", SITE, "takeoff")
        assert crs.crs.to_json_dict()["type"] == "CompoundCRS"
        assert crs.crs.sub_crs_list[1].name == "height above take-off"
        assert height_datum_from_crs(crs.crs.sub_crs_list[1]) == "takeoff"
        assert height_datum_from_crs(pyproj.CRS.from_json_dict(crs.crs.to_json_dict()).sub_crs_list[1]) == "takeoff"

    @pytest.mark.parametrize("crs", ["auto", "EPSG:32617"])
    def test_heights_of_an_unknown_datum_stay_as_logged(self, crs: str) -> None:
        found = output_transform(crs, SITE, "unknown", -30.0)
        assert found.crs_from_enu(ring(90.0)) == pytest.approx(proj_utm(SITE, ring(90.0), 17), abs=1e-6)
        assert found.height_note == "heights stay as logged"
        for version in ("WKT1_GDAL", "WKT2_2019"):
            vertical = pyproj.CRS.from_wkt(found.crs.to_wkt(version)).sub_crs_list[1]
            assert (vertical.name, vertical.to_authority()) == ("height as logged", None)
            assert height_datum_from_crs(vertical) == "unknown"

    def test_a_vertical_crs_needs_a_known_datum(self) -> None:
        with pytest.raises(MissingInformationError, match=r"ingest\.height_datum") as caught:
            output_transform("EPSG:32617+5703", SITE, "unknown", -30.0)
        assert caught.value.exit_code == 4

    def test_takeoff_heights_have_no_place_in_an_absolute_crs(self) -> None:
        with pytest.raises(MissingInformationError, match="E-HEIGHT-06"):
            output_transform("EPSG:32617+5703", SITE, "takeoff", -30.0)

    def test_a_horizontal_crs_gets_a_vertical_part(self) -> None:
        crs = output_transform("EPSG:32617", SITE, "ellipsoidal")
        assert len(crs.crs.axis_info) == 3
        assert crs.crs == output_transform("auto", SITE, "ellipsoidal").crs

    @pytest.mark.parametrize(
        ("crs", "why"),
        [
            ("EPSG:4326", "not projected"),
            ("EPSG:32617+6357", "depths"),
            ("EPSG:32661", "usable area"),
            ("EPSG:27700", "usable area"),
            ("EPSG:1", "does not know"),
            ("UTM 17", "does not know"),
        ],
    )
    def test_unfit_crs_is_a_usage_error(self, crs: str, why: str) -> None:
        with pytest.raises(UsageError, match=why):
            output_transform(crs, SITE, "ellipsoidal", -30.0)

    def test_a_neighbouring_zone_is_allowed(self) -> None:
        crs = output_transform("EPSG:32618", SITE, "ellipsoidal")
        assert np.abs(crs.crs_from_enu(ring(90.0)) - proj_utm(SITE, ring(90.0), 18)).max() < 1e-6

    def test_survives_a_process_boundary(self) -> None:
        crs = output_transform("auto", SITE, "egm96")
        copy = pickle.loads(pickle.dumps(crs))  # noqa: S301  # our own bytes
        assert np.array_equal(copy.crs_from_enu(ring(9.0)), crs.crs_from_enu(ring(9.0)))


class TestGeoid:
    def test_grid_file_is_read_bilinearly(self, sloping_geoid: Path) -> None:
        rng = np.random.default_rng(5)
        lat, lon = rng.uniform(37.0, 38.0, 200), rng.uniform(-79.0, -78.0, 200)
        row, col = (lat - 37.0) / 0.25, (lon + 79.0) / 0.25
        left = np.floor(col)
        across = 0.1 * (left**2 + (col - left) * (2 * left + 1))
        found = Geoid.from_setting(str(sloping_geoid), "egm96").undulation(lat, lon)
        assert np.abs(found - (-33.0 + 0.4 * row + across)).max() < 1e-5

    def test_outside_the_grid_is_undetermined(self, sloping_geoid: Path) -> None:
        with pytest.raises(MissingInformationError, match=r"latitude 37\.500000, longitude -70\.000000"):
            Geoid("egm96", sloping_geoid).undulation([37.5, 37.5], [-78.5, -70.0])

    def test_constant(self) -> None:
        assert Geoid.from_setting("-31.25", "navd88").undulation([1.0, 2.0], 3.0) == pytest.approx([-31.25, -31.25])

    def test_not_finite(self) -> None:
        with pytest.raises(UsageError, match="finite"):
            Geoid.from_setting(float("nan"), "egm96")

    def test_unreadable_grids(self, tmp_path: Path) -> None:
        (tmp_path / "text.gtx").write_text("not a grid")
        for name, why in (("absent.gtx", "no such file"), ("text.gtx", "not a grid"), ("a,b.gtx", "comma")):
            with pytest.raises(InputError, match=why):
                Geoid("egm96", tmp_path / name).undulation(37.5, -78.3)

    def test_datum_names(self) -> None:
        assert [parse_height_datum(name) for name in DATUMS] == list(DATUMS)
        assert parse_height_datum("Ellipsoid") == "ellipsoidal"
        with pytest.raises(UsageError, match="did you mean egm2008"):
            parse_height_datum("egm20008")


class TestDataCrs:
    """The way of LiDAR tiles into the frame."""

    def test_orthometric_tile_meets_ellipsoidal_frame_by_the_grid(self, sloping_geoid: Path) -> None:
        tiles = CrsTransform(pyproj.CRS("EPSG:32617+5703"), SITE, "ellipsoidal", sloping_geoid)
        points = ring(200.0)
        lat, lon, h = SITE.geodetic_from_enu(points)
        orthometric = h - Geoid("navd88", sloping_geoid).undulation(lat, lon)
        xyz = np.column_stack([proj_utm(SITE, points, 17)[:, :2], orthometric])
        assert np.abs(tiles.enu_from_crs(xyz) - points).max() < 1e-6
        assert np.abs(tiles.crs_from_enu(points) - xyz).max() < 1e-6

    def test_orthometric_frame_meets_ellipsoidal_tile(self) -> None:
        tiles = CrsTransform(pyproj.CRS("EPSG:32617").to_3d(), SITE, "egm96", -32.0)
        # The frame's 120 m are above the geoid, which lies 32 m below the ellipsoid.
        assert tiles.crs_from_enu(ORIGIN)[2] == pytest.approx(88.0)
        assert tiles.enu_from_crs(tiles.crs_from_enu(ring(100.0))) == pytest.approx(ring(100.0), abs=1e-6)

    def test_feet_are_brought_to_metres(self) -> None:
        tiles = CrsTransform(pyproj.CRS("EPSG:2284+6360"), SITE, "ellipsoidal", -32.0)
        foot = 1200.0 / 3937.0
        assert tiles.crs_from_enu(ORIGIN)[2] == pytest.approx(152.0 / foot)
        assert tiles.enu_from_crs(tiles.crs_from_enu(ring(100.0))) == pytest.approx(ring(100.0), abs=1e-6)
        # Not the metres of the grid by mistake: Virginia South's false easting is 11 482 916 ft.
        assert tiles.crs_from_enu(ORIGIN)[0] > 1.1e7

    def test_same_datum_needs_no_geoid(self) -> None:
        tiles = CrsTransform(pyproj.CRS("EPSG:32617+5703"), SITE, "navd88", None)
        assert tiles.enu_from_crs(tiles.crs_from_enu(ring(100.0))) == pytest.approx(ring(100.0), abs=1e-6)

    def test_wkt1_without_a_code_is_known_by_its_datum(self) -> None:
        datum = 'VERT_DATUM["North American Vertical Datum 1988",2005]'
        vertical = f'VERT_CS["NAVD88 - Geoid18",{datum},UNIT["metre",1],AXIS["Up",UP]]'
        text = f'COMPD_CS["c",{pyproj.CRS("EPSG:32617").to_wkt("WKT1_GDAL")},{vertical}]'
        assert CrsTransform(pyproj.CRS.from_wkt(text), SITE, "ellipsoidal", -32.0).crs_datum == "navd88"

    def test_a_crs_without_heights_does_not_say(self) -> None:
        with pytest.raises(MissingInformationError, match="E-HEIGHT-07"):
            CrsTransform(pyproj.CRS("EPSG:32617"), SITE, "ellipsoidal", None)
        stated = CrsTransform(pyproj.CRS("EPSG:32617"), SITE, "ellipsoidal", -32.0, crs_datum="navd88")
        assert stated.crs_from_enu(ORIGIN)[2] == pytest.approx(152.0)

    @pytest.mark.slow
    @pytest.mark.parametrize("code", [2056, 3003, 31467])
    def test_heights_stay_in_a_crs_of_an_older_ellipsoid(self, code: int) -> None:
        """Heights above Bessel's ellipsoid would be 50 m lower, and nobody uses them."""
        site = EnuFrame(46.0, 9.0, 300.0)
        found = output_transform(f"EPSG:{code}", site, "ellipsoidal").crs_from_enu(np.zeros(3))
        level = pyproj.Transformer.from_crs("EPSG:4326", code, always_xy=True).transform(9.0, 46.0, 300.0)[:2]
        assert found == pytest.approx((*level, 300.0), abs=0.005)

    @pytest.mark.slow
    @pytest.mark.parametrize(
        ("code", "lat", "lon"),
        [
            ("27700+5701", 52.0, -1.0), ("7415", 52.1, 5.4), ("2056+5728", 46.9, 7.4), ("31256+5778", 48.2, 16.3),
            ("31467+5783", 50.0, 9.0), ("31370+5710", 50.8, 4.4), ("2100+5716", 38.0, 23.7),
            ("26717+5703", 37.5, -78.3),
        ],
    )  # fmt: skip
    def test_the_geoid_refers_to_wgs84_in_older_national_grids(self, code: str, lat: float, lon: float) -> None:
        crs = pyproj.CRS(f"EPSG:{code}")
        level = pyproj.Transformer.from_crs(4326, crs.sub_crs_list[0], always_xy=True).transform(lon, lat)
        found = CrsTransform(crs, EnuFrame(lat, lon, 100.0), "ellipsoidal", 45.0)
        assert found.crs_from_enu(ORIGIN) == pytest.approx((*level, 55.0), abs=0.005)
        assert found.enu_from_crs(np.array([*level, 55.0])) == pytest.approx(ORIGIN, abs=0.005)

    @pytest.mark.parametrize(("code", "datum", "z"), [("27700+5701", "", 46.519), ("27700", "ellipsoidal", 100.0)])
    def test_ordnance_survey_point_tp01(self, code: str, datum: str, z: float) -> None:
        site = EnuFrame(49.92226393730, -6.29977752014, 100.0)
        found = CrsTransform(pyproj.CRS(f"EPSG:{code}"), site, "ellipsoidal", 53.481, datum)
        assert found.crs_from_enu(ORIGIN)[2] == pytest.approx(z, abs=1e-3)
        assert found.enu_from_crs(np.array([91492.146, 11318.804, z]))[2] == pytest.approx(0.0, abs=1e-3)

    def test_a_datum_is_the_same_in_feet_and_metres(self) -> None:
        assert {height_datum_from_crs(pyproj.CRS(code)) for code in (5702, 7968)} == {"EPSG:7968"}

    def test_takeoff_frame_cannot_meet_tiles(self) -> None:
        with pytest.raises(MissingInformationError, match="E-HEIGHT-06"):
            CrsTransform(pyproj.CRS("EPSG:32617+5703"), SITE, "takeoff", -32.0)
