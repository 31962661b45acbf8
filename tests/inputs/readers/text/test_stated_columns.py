"""What a table states is used, or its loss is reported."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from pyproj import Proj
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.text.control_points import parse_control_points
from epitransfer.pipeline.inputs.readers.text.text_table import is_comment
from tests.support.files.photo_files import exif_block, write_photo
from tests.support.ingesting import ingest

ERRORS = ["#N/A", "#DIV/0!", "#NAME?", "#NV", "#\u00a1VALOR!", "#######", "Err:502", '"#REF!"']
X, Y = Proj("EPSG:32617")(-81.0, 37.5)


def read(folder: Path, text: str, **settings: Any) -> FlightLog:
    (folder / "a.txt").write_text(text + "\n", encoding="utf-8")
    return read_log(str(folder / "a.txt"), **settings)


def same_attitude(log: FlightLog, other: FlightLog) -> bool:
    first, second = (Rotation.from_quat(each.attitudes[0].q_wxyz) for each in (log, other))
    return bool((first.inv() * second).magnitude().max() < 1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize(
    ("head", "row"),
    [
        ("lat,lon,alt,image,accuracy\n", "37.{k},-78.3,150,{k}.jpg,0.1"),
        ("EPSG:4326\n", "{k}.jpg -78.3 37.{k} 150"),
        ("", "{k}.5 1 2 3 0 0 0 1"),
        ("time(millisecond),latitude,longitude,isPhoto\n", "{k}00,37.5,-78.3,0"),
        ("% GPST latitude(deg) longitude(deg) height(m)\n", "2316 {k}.5 51.5 -0.25 152.0"),
    ],
)
def test_a_spreadsheet_error_in_any_cell_is_reported(tmp_path: Path, head: str, row: str, error: str) -> None:
    separator = "," if "," in row else " "
    for bad in (0, 2):
        for column in range(row.count(separator) + 1):
            rows = [row.format(k=k + 1).split(separator) for k in range(5)]
            rows[bad][column] = error
            losses = read(tmp_path, head + "\n".join(map(separator.join, rows))).losses
            assert any(f": {bad + 1 + head.count(chr(10))} (" in loss for loss in losses), (bad, column, losses)


@pytest.mark.slow
@pytest.mark.parametrize("error", ERRORS)
@pytest.mark.parametrize("column", range(8))
def test_a_spreadsheet_error_among_control_points(error: str, column: int) -> None:
    rows = [[f"73866{k}.5", "4153830.5", "151.25", "9.5", "7", "a.jpg", f"P{k}", "0.02"] for k in range(3)]
    rows[1][column] = error
    text = "EPSG:32617\nx,y,z,column,row,image,name,sigma_h\n" + "".join(",".join(row) + "\n" for row in rows)
    if column in {2, 6, 7}:
        assert "lines: 4 (" in parse_control_points(text.encode()).losses[0]
    else:
        with pytest.raises(InputError, match="list:4"):
            parse_control_points(text.encode(), "list")


@pytest.mark.parametrize(
    "line", ["#####", "### Flight 2 ###", "#NOTE! windy", "#a.jpg 8 47 400", "#1.5 2 3", "# 1 2 3"]
)
def test_comments_stay_comments(line: str) -> None:
    assert is_comment(line)


def test_sensefly_geoinfo(tmp_path: Path) -> None:
    names = "fileName,latitude,longitude,altitude_amsl,altitude_wgs84,heading,pitch,roll,Accuracy XY,Accuracy Z"
    text = f"#Rev: sensefly/geoinfo/3\n{names}\na.JPG,46.5,6.5,600.5,650.25,130,5,-3,0.021,0.03,"
    log = read(tmp_path, text.replace(",", "\t"))
    (found,) = log.positions
    assert (found.amsl_m, found.ellipsoidal_m, found.sigma_horizontal_m) == (600.5, 650.25, 0.021)
    assert not log.losses
    assert same_attitude(log, read(tmp_path, "image,lat,lon,nadir_yaw,nadir_pitch,nadir_roll\na,46.5,6.5,130,5,-3"))


@pytest.mark.costly
@pytest.mark.parametrize(
    ("text", "unused"),
    [
        ("#label X0 Y0 Z0 omega[deg] phi[deg] kappa[deg]\na.jpg {x} {y} 150 9 -18 135", ""),
        ("#label Y0 X0 Z0 omega[gon] phi[gon] kappa[gon]\na.jpg {y} {x} 150 10 -20 150", ""),
        ("#label x0 y0 X0 Y0 Z0 omega phi kappa c\na.jpg 3990 -2650 {x} {y} 150 9 -18 135 4600", "x0, y0, c"),
        ("# Bild Ost Nord Höhe kappa[gon] phi[gon] omega[gon]\na.jpg {x} {y} 150 150 -20 10", ""),
        ("image,x,y,z,omega,phi,kappa,position error\na.jpg,{x},{y},150,9,-18,135,0.1", "position error"),
        ("#Label,X,Y,Z,Omega,Phi,Kappa,X_est,Y_est,Z_est\na.jpg,,,,9,-18,135,{x},{y},150", "X, Y, Z"),
        ("#Label,X,Y,Z,Omega,Phi,Kappa,Omega_est,Phi_est,Kappa_est\na,{x},{y},150,,,,9,-18,135", "Omega, Phi, Kappa"),
        ("#Label,X,Y,Z,Omega,Phi,Kappa,X_est,Y_est,Z_est\na.jpg,{x},{y},150,9,-18,135,1,2,3", "X_est, Y_est, Z_est"),
        ("image,x,y,z,qw,qx,qy,qz,omega,phi,kappa\na.jpg,{x},{y},150,,,,,9,-18,135", "qw, qx, qy, qz"),
    ],
)
def test_names_and_content_choose_the_columns(tmp_path: Path, text: str, unused: str) -> None:
    log = read(tmp_path, text.format(x=X, y=Y), positions_crs="EPSG:32617")
    (found,) = log.positions
    assert (found.latitude_deg[0], found.longitude_deg[0], found.amsl_m[0]) == pytest.approx((37.5, -81, 150), abs=1e-8)
    assert same_attitude(log, read(tmp_path, "image,lat,lon,omega,phi,kappa\na,37.5,-81,9,-18,135"))
    assert log.losses == ((f"columns that are not used: {unused}",) if unused else ())


def test_metashape_estimates_beside_empty_degrees(tmp_path: Path) -> None:
    names = "#Label,X/Longitude,Y/Latitude,Z/Altitude,Yaw,Pitch,Roll,X_est,Y_est,Z_est,Yaw_est,Pitch_est,Roll_est"
    log = read(tmp_path, f"{names}\na,,,,,,,6.5,46.5,600,130,5,-3")
    assert (log.positions[0].latitude_deg, log.positions[0].amsl_m) == (46.5, 600)
    assert same_attitude(log, read(tmp_path, "image,lat,lon,nadir_yaw,nadir_pitch,nadir_roll\na,46.5,6.5,130,5,-3"))


def test_a_comment_with_some_known_names(tmp_path: Path) -> None:
    row = "\n1.5 1 2 3 0.8 0.6 0 0"
    assert read(tmp_path, "# t px py pz qw qx qy qz" + row).poses[0].q_wxyz[0] == pytest.approx([0.8, 0.6, 0, 0])
    assert read(tmp_path, "# time and pose of camera in the world" + row).poses[0].q_wxyz[0, 1] == 0.8
    with pytest.raises(InputError, match="E-TRAJ-02"):
        read(tmp_path, "# t qw qx qy qz px py pz" + row)


def test_an_empty_angle_costs_only_the_attitudes(tmp_path: Path) -> None:
    log = read(tmp_path, "image,lat,lon,alt,omega,phi,kappa\na,46.5,6.5,600,1,2,")
    assert (len(log.positions), log.attitudes, "attitudes are not used" in log.losses[0]) == (1, (), True)


def test_a_geoid_in_the_name_of_a_column(tmp_path: Path) -> None:
    log = read(tmp_path, "image,lat,lon,Altitude (EGM96)\na,46.5,6.5,600")
    assert (log.positions[0].amsl_m, log.metadata["height_datum"]) == (600, "egm96")


@pytest.mark.parametrize("key", ["image", "time"])
def test_sigmas_of_a_local_trajectory_reach_the_frames(tmp_path: Path, key: str) -> None:
    rows = [f"{key},x_m,y_m,z_m,qw,qx,qy,qz,sigma_horizontal_m,sigma_vertical_m"]
    for k, sigmas in enumerate(["0.2,0.4", ","]):
        write_photo(
            tmp_path / f"{k}.jpg", exif=exif_block(taken=f"2024:06:01 08:12:0{3 + 4 * k}"), colour=(k * 99,) * 3
        )
        names = [f"{k}.jpg"] if key == "image" else [1_717_229_522 + 4 * k + second for second in range(4)]
        rows += [f"{name},{k},0,9,0,1,0,0,{sigmas}" for name in names]
    (tmp_path / "a.csv").write_text("\n".join(rows) + "\n")
    frames = ingest(tmp_path, logs=str(tmp_path / "a.csv"), clock_offset_s=0.0, pose_sigma_m=0.03).rows("frames")
    found = [(row["sigma_north_m"], row["sigma_up_m"]) for row in frames]
    np.testing.assert_allclose(found, [(0.2, 0.4), (0.03, 0.03)], atol=0.005)


def test_accelerations_are_no_sigmas(tmp_path: Path) -> None:
    log = read(tmp_path, "time,x_m,y_m,z_m,qw,qx,qy,qz,acc_z\n1,1,2,3,1,0,0,0,9.8")
    assert np.isnan(log.poses[0].sigma_vertical_m).all()
    assert log.losses == ("columns that are not used: acc_z",)
