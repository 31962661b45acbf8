"""Positions of OpenDroneMap, Pix4D, Metashape and RTKLIB, against PROJ and SciPy."""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from pyproj import CRS, Proj, Transformer
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from epitransfer.pipeline.inputs.readers.interpolation import find_brackets
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from tests.support.fuzzing import check, mutations_wanted, survives
from tests.support.ingesting import flight, ingest

US_FOOT_M = 1200 / 3937
POS_TITLE = "% program : RTKPOST\n% (lat/lon/height=WGS84/ellipsoidal,Q=1:fix,2:float,ns=# of satellites)\n"
POS_NAMES = "latitude(deg) longitude(deg) height(m) Q ns sdn(m) sde(m) sdu(m) ratio"
POS_REST = "152.0 1 17 0.01 0.01 0.02 99.9"


def read(folder: Path, text: str, name: str = "a.csv", **settings: Any) -> FlightLog:
    (folder / name).write_text(text + "\n", encoding="utf-8")
    check(log := read_log(str(folder / name), **settings))
    return log


def place(log: FlightLog) -> tuple[float, float]:
    return log.positions[0].latitude_deg[0], log.positions[0].longitude_deg[0]


def axes(log: FlightLog) -> np.ndarray:
    """Right, top and back of the first photo, as columns in ENU."""
    forward, right, down = Rotation.from_quat(np.roll(log.attitudes[0].q_wxyz[0], -1)).as_matrix().T
    return np.array([right, -down, -forward]).T[[1, 0, 2]] * [[1], [1], [-1]]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "latitude", "longitude", "unit_m"),
    [("32617", 37.5, -78.3, 1.0), ("2284+6360", 37.0, -76.5, US_FOOT_M), ("2193", -45.0, 169.0, 1.0)],
)
@pytest.mark.parametrize(
    "form",
    [
        "a.jpg,{x},{y},{z},12,-7,130,0.02,0.04",
        "imageName X Y Z Omega Phi Kappa\na.jpg {x} {y} {z} 12 -7 130",
        "# Cameras (1)\n# PhotoID, X, Y, Z, Omega, Phi, Kappa, r11\na\t{x}\t{y}\t{z}\t12\t-7\t130\t0",
        "# CoordinateSystem: {wkt}\n#Label,Y/Northing,X/Easting,Z/Altitude,Omega,Phi,Kappa\na,{y},{x},{z},12,-7,130",
    ],
)
def test_omega_phi_kappa_on_a_grid(
    tmp_path: Path, form: str, code: str, latitude: float, longitude: float, unit_m: float
) -> None:
    grid = Proj(f"EPSG:{code.partition('+')[0]}")
    x, y = grid(longitude, latitude)
    text = form.format(x=x, y=y, z=150 / unit_m, wkt=CRS(f"EPSG:{code}").to_wkt("WKT1_GDAL"))
    log = read(tmp_path, text, positions_crs=None if "wkt" in form else f"EPSG:{code}")
    assert place(log) == pytest.approx((latitude, longitude), abs=1e-8)
    assert log.positions[0].amsl_m[0] == pytest.approx(150)
    assert log.metadata.get("height_datum") == ("navd88" if "+" in code else None)
    convergence = grid.get_factors(longitude, latitude).meridian_convergence
    assert abs(convergence) > 1
    turn = Rotation.from_euler("z", -convergence, degrees=True) * Rotation.from_euler(
        "XYZ", [12, -7, 130], degrees=True
    )
    assert axes(log) == pytest.approx(turn.as_matrix(), abs=1e-5)
    assert not log.losses


@pytest.mark.parametrize(
    "text",
    [
        "EPSG:4326\nDay 1/a.jpg -78.3 37.5 150 130 20 4 0.02 0.04",
        "WGS84 UTM 17N\na.jpg {x} {y} 150 130 20 4 0.02 0.04",
        "a.jpg,37.5,-78.3,150,130,20,4,0.02,0.04",
        "#imagename,coordinate1,coordinate2,z,yaw,pitch,roll,Acc Horz,Acc Vert\na,37.5,-78.3,150,130,20,4,.02,.04",
        "#Label,X/Longitude,Y/Latitude,Z/Altitude,Yaw,Pitch,Roll,Accuracy_(m)\na,-78.3,37.5,150,130,20,4,0.02/0.04",
        "name,lat,lon,alt,nadir_yaw_deg,nadir_pitch,nadir_roll,hAcc [cm],vAcc [cm]\na,37.5,-78.3,150,130,20,4,2,4",
    ],
)
def test_yaw_pitch_roll_from_nadir_and_true_north(tmp_path: Path, text: str) -> None:
    x, y = Proj("EPSG:32617")(-78.3, 37.5)
    log = read(tmp_path, text.format(x=x, y=y))
    assert place(log) == pytest.approx((37.5, -78.3), abs=1e-9)
    assert axes(log) == pytest.approx(Rotation.from_euler("ZXY", [-130, 20, 4], degrees=True).as_matrix())
    assert (log.positions[0].sigma_horizontal_m[0], log.positions[0].sigma_vertical_m[0]) == (0.02, 0.04)
    assert not log.losses


def test_optional_columns_of_geo_txt(tmp_path: Path) -> None:
    log = read(tmp_path, "EPSG:4979\na.jpg 8 47 400 0 -90 0\nb.jpg 8 47 401 0 0 0 0.1 0.2\nc.jpg 8 47")
    assert axes(log) == pytest.approx(np.eye(3))
    np.testing.assert_equal(log.positions[0].ellipsoidal_m, [400, 401, np.nan])
    assert log.losses == ("2 of 3 rows have no angles", "1 of 3 rows have no height; the first is line 4")
    assert not read(tmp_path, "a.jpg,47,8,400,0,0,0,0.1,0.2").attitudes


def test_feet_without_a_vertical_crs_are_announced(tmp_path: Path) -> None:
    row = "\na.jpg 11540000 3700000 500"
    geo = read(tmp_path, "EPSG:2284" + row)
    assert (geo.positions[0].amsl_m[0], "metres, as OpenDroneMap" in geo.losses[0]) == (500, True)
    assert read(tmp_path, "EPSG:2284+6360" + row).positions[0].amsl_m[0] == pytest.approx(500 * US_FOOT_M)
    log = read(tmp_path, "# EPSG:2284\nimage x y z" + row)
    assert log.positions[0].amsl_m[0] == pytest.approx(500 * US_FOOT_M)
    assert "EPSG:2284+5703" in log.losses[0]
    assert read(tmp_path, "EPSG:2284+5703" + row).positions[0].amsl_m[0] == 500
    assert read(tmp_path, "EPSG:2284\nimage x y ellipsoidal_m" + row).positions[0].ellipsoidal_m[0] == pytest.approx(
        500
    )


def test_ellipsoidal_heights_on_an_old_grid_are_those_of_gnss(tmp_path: Path) -> None:
    log = read(tmp_path, "# EPSG:27700\nimage,x,y,ellipsoidal_m\na,351034.5,512805.5,344")
    assert log.positions[0].ellipsoidal_m[0] == pytest.approx(344)
    assert "OSGB36" in log.metadata["conversion"]["operation"]


@pytest.mark.parametrize("code", [6317, 6346])
def test_positions_are_shifted_to_the_stated_datum(tmp_path: Path, code: int) -> None:
    x, y, z, _ = Transformer.from_crs(7912, CRS(code).to_3d(), always_xy=True).transform(-78.3, 37.5, 150, 2024.5)
    text = f"# EPSG:{code}\nimage,x,y,{'z' if code == 6317 else 'ellipsoidal_m'}\na,{x},{y},{z}"
    log = read(tmp_path, text, position_datum="ITRF2014", position_epoch=2024.5)
    assert place(log) == pytest.approx((37.5, -78.3), abs=2e-8)
    assert log.positions[0].ellipsoidal_m[0] == pytest.approx(150, abs=2e-3)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a.jpg,738676.2,4153766.3,150", "ingest.positions_crs"),
        ("image,Easting,Northing,Height\na,738676.2,4153766.3,150", "ingest.positions_crs"),
        ("EPSG:32617\na.jpg 4153766.3 738676.2 150", "outside the area"),
        ("EPSG:32617\na.jpg -78.3 37.5 150", "outside the area"),
        ("EPSG:99999\na.jpg -78.3 37.5 150", "unknown CRS"),
        ("a.jpg 8.5 47.1 150", "latitude or longitude comes first"),
        ("Bild;Länge;Breite;Höhe\na.jpg;8,5;47,1;150", "Bild, Länge"),
        ("a.jpg,37,5,8,3,151,2", "decimal commas"),
        ("1,2,3,4,1,0,0,0", "a header"),
        ("% GPST e-baseline(m) n-baseline(m) u-baseline(m)\n2316 5.0 1 2 3", "Lat/Lon/Height"),
        (f"{POS_TITLE.replace('WGS84', 'Tokyo')}% GPST {POS_NAMES}", "Tokyo"),
        (f"{POS_TITLE}% GPST {POS_NAMES}", "camera events"),
    ],
)
def test_what_cannot_be_placed_is_refused(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(EpiTransferError, match=message):
        read(tmp_path, text, "a.txt")


@pytest.mark.parametrize(
    "table",
    [
        f"%  GPST  {POS_NAMES}\n2024/06/01 15:01:30.340 51.5 -0.25 {POS_REST}",
        f"%  GPST  {POS_NAMES}\n2316 572490.340 51.5 -0.25 {POS_REST}",
        f"%  JST  {POS_NAMES}\n2024/06/02 00:01:12.340 51.5 -0.25 {POS_REST}",
        f"%UTC {POS_NAMES}\n2024/06/01~15:01:12.340 51.5 -0.25 {POS_REST}".replace(" ", ", ").replace("~", " "),
        f"% GPST {POS_NAMES}\n2316 572490.340 51 30 00.0 -0 15 00.0 {POS_REST}".replace("deg", "d'\""),
        "% GPST x-ecef(m) y-ecef(m) z-ecef(m) Q sdx(m)\n2316 572490.340 {} {} {} 1 0.02",
    ],
)
def test_rtklib_events(tmp_path: Path, table: str) -> None:
    ecef = Transformer.from_crs(4979, 4978).transform(51.5, -0.25, 152.0)
    log = read(tmp_path, POS_TITLE + table.format(*ecef), "a_events.pos")
    assert place(log) == pytest.approx((51.5, -0.25), abs=1e-9)
    assert (log.positions[0].ellipsoidal_m[0], log.positions[0].sigma_vertical_m[0]) == pytest.approx((152, 0.02))
    second = int(datetime(2024, 6, 1, 15, 1, 12, tzinfo=UTC).timestamp())
    assert log.exposures[0].time_ns.tolist() == [second * 10**9 + 340_000_000]
    assert not log.losses


def test_an_rtklib_track_with_float_positions_above_the_geoid(tmp_path: Path) -> None:
    rows = "".join(f"\n2316 {k / 5} 51.5 -0.25 152.0 {1 + k // 8} 17 0.01 0.01 0.02 9" for k in range(10))
    log = read(tmp_path, f"{POS_TITLE.replace('ellipsoidal', 'geodetic')}% GPST {POS_NAMES}{rows}", "a.pos")
    assert not log.exposures
    assert log.positions[0].amsl_m[0] == 152
    assert log.losses[0].startswith("2 of 10 positions are not fixed")


@pytest.mark.parametrize("time", ["2316 57249{}.340", "2024/06/01 15:01:3{}.340"])
def test_rtklib_events_without_a_solution(tmp_path: Path, time: str) -> None:
    rests = {True: "  Q=0, Time mark is not valid", False: f"51.5 -0.25 {POS_REST}"}
    rows = "".join(f"\n{time.format(k)} {rests[k in {0, 3, 6}]}" for k in range(8))
    log = read(tmp_path, f"{POS_TITLE}% GPST {POS_NAMES}{rows}", "a.pos")
    events_ns = log.exposures[0].time_ns
    assert np.diff(events_ns).tolist() == [10**9] * 7
    assert np.flatnonzero(~find_brackets(log.positions[0], events_ns).known).tolist() == [0, 3, 6]
    assert log.losses == ("3 of 8 events have no position (Q = 0)",)


def test_rtklib_without_its_title_has_heights_of_unknown_kind(tmp_path: Path) -> None:
    rows = "".join(f"\n2024/06/01 08:12:0{k}.0 37.5 -78.3 {POS_REST}" for k in range(9))
    (loss,) = read(tmp_path, f"% UTC {POS_NAMES}{rows}", "a.pos").losses
    assert "ingest.height_datum=ellipsoidal" in loss
    run = ingest(flight(tmp_path, 2), logs=str(tmp_path / "a.pos"), clock_offset_s=0.0, height_datum="ellipsoidal")
    assert [(row["height_m"], row["height_datum"]) for row in run.rows("frames")] == [(152, "ellipsoidal")] * 2


@pytest.mark.slow
@pytest.mark.fuzz
@pytest.mark.parametrize(
    ("head", "row"),
    [
        ("WGS84 UTM 17N\n", "a{k}.jpg 7386{k}.2 4153766.3 150.1 1{k} 2 3 0.02 0.04"),
        ("", "a{k}.jpg;37,5{k};-78,3;150,1;1;2;1{k}"),
        ("# EPSG:32617\n#Label,X/Easting,Y/Northing,Z,Omega,Phi,Kappa\n", "a{k},7386{k}.2,4153766.3,150,1,2,{k}"),
        (f"{POS_TITLE}% GPST {POS_NAMES}\n", "2024/06/01 15:01:{k}.340 51.5 -0.25 " + POS_REST),
        (f"{POS_TITLE}% UTC {POS_NAMES}\n", "2316 5724{k}.340 51.5 -0.25 " + POS_REST),
    ],
    ids=["geo", "pix4d", "metashape", "rtklib", "rtklib weeks"],
)
def test_fuzz_position_files(tmp_path: Path, head: str, row: str) -> None:
    text = head + "".join(row.format(k=k) + "\n" for k in range(10, 18))
    outcomes = survives(read_log, text.encode(), tmp_path / "a.csv", mutations_wanted(20))
    assert outcomes["partial"]
    assert outcomes["refused"]
