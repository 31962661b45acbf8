"""One rendered grid as the inputs of several kinds of drone. The same photos show a site of any size."""

from dataclasses import replace
from datetime import timedelta

import numpy as np
from PIL import Image
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.geodesy.vertical_datums import Geoid
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED, FRD_FROM_RDF
from epitransfer.pipeline.example.example import camera_yaml
from epitransfer.pipeline.example.flight import FIRST_EXPOSURE
from epitransfer.pipeline.example.site import ORIGIN, UNDULATION_M, grid_from_enu
from epitransfer.pipeline.example.survey import CLASS_NOISE, simulate_lidar_survey
from tests.support.files.lidar_files import write_tile
from tests.support.files.photo_files import exif_block, xmp_packet
from tests.support.scenes.autopilot_flights import LENS, CopterFlight

HEIGHT_M = 32.0
SHARED_ERROR_M = np.array([0.02, -0.015, 0.03])
"""Of the positions of a flight at `HEIGHT_M` with RTK."""
_LEAP_S = 18


def fly_grid(scale=1.0):
    flight = CopterFlight.fly("grid", 7)
    return replace(flight, centre_m=scale * flight.centre_m)


def render_grid(folder):
    """Photos without poses, and the returns of a survey in the local frame."""
    flight = fly_grid()
    flight.write_photos(folder / "photos")
    survey = simulate_lidar_survey(flight.site)
    np.save(folder / "returns.npy", survey.p_in_enu_m[survey.classification != CLASS_NOISE])
    (folder / "camera.yaml").write_text(camera_yaml(LENS), encoding="utf-8")


def write_grid_tile(path, returns, up_m=0.0, crs="EPSG:32617+5773"):
    """A tile of returns in the local frame, with heights above EGM96."""
    xyz = grid_from_enu(ORIGIN, returns)
    geoid_m = Geoid.from_setting(None, "egm96").undulation(ORIGIN.latitude_deg, ORIGIN.longitude_deg)
    xyz[:, 2] += UNDULATION_M - geoid_m + up_m
    return write_tile(path, xyz, crs)


def tag_photos(grid, folder, scale=1.0, *, has_rtk=True):
    """The photos with DJI's tags. Heights above take-off count from the origin of the local frame."""
    folder.mkdir(parents=True)
    rng, flight = np.random.default_rng(3), fly_grid(scale)
    photos = sorted((grid / "photos").iterdir())
    for photo, time_s, rotation, centre_m in zip(photos, flight.exposure_s, *flight.poses, strict=True):
        logged_m = centre_m + scale * (SHARED_ERROR_M + rng.normal(0.0, 0.015, 3))
        latitude, longitude, height_m = map(float, ORIGIN.geodetic_from_enu(logged_m))
        angles = Rotation.from_matrix(ENU_FROM_NED.T @ rotation @ FRD_FROM_RDF.T).as_euler("ZYX", degrees=True)
        tags = dict(zip(("GimbalYawDegree", "GimbalPitchDegree", "GimbalRollDegree"), angles, strict=True))
        tags |= {"GpsLatitude": latitude, "GpsLongitude": longitude, "RelativeAltitude": logged_m[2]}
        if has_rtk:
            tags |= {"RtkFlag": 50, "RtkStdLon": 0.025 * scale, "RtkStdLat": 0.025 * scale, "RtkStdHgt": 0.035 * scale}
        else:
            height_m += 170.0
        exif = exif_block(
            place={"latitude": latitude, "longitude": longitude, "altitude": height_m},
            model="FC6310R" if has_rtk else "FC3170",
            taken=f"{FIRST_EXPOSURE + timedelta(seconds=time_s):%Y:%m:%d %H:%M:%S}",
        )
        with Image.open(photo) as image:
            image.save(
                folder / photo.name, quality="keep", exif=exif, xmp=xmp_packet(tags | {"AbsoluteAltitude": height_m})
            )
    return folder


def write_ppk_events(path, times_utc, frame, antennas_m):
    """The `_events.pos` of RTKLIB for the true places (n, 3) of an antenna in a local frame, with 1 cm of noise."""
    places = frame.geodetic_from_enu(antennas_m + np.random.default_rng(0).normal(0.0, 0.01, antennas_m.shape))
    lines = [
        "% program   : RTKPOST",
        "% (lat/lon/height=WGS84/ellipsoidal,Q=1:fix,2:float,3:sbas,4:dgps,5:single,6:ppp,ns=# of satellites)",
        "%  GPST latitude(deg) longitude(deg) height(m) Q ns sdn(m) sde(m) sdu(m) sdne(m) sdeu(m) sdun(m) age(s) ratio",
    ]
    for time, latitude, longitude, height_m in zip(times_utc, *places, strict=True):
        when = f"{time + timedelta(seconds=_LEAP_S):%Y/%m/%d %H:%M:%S.%f}"[:-3]
        lines.append(f"{when} {latitude:.9f} {longitude:.9f} {height_m:.4f} 1 17 0.01 0.01 0.01 0 0 0 0.2 999.9")
    path.write_text("\n".join(lines) + "\n", encoding="utf-8")
    return path


def locate_antennas(enu_from_cam, centres_m, lever_arm_m):
    """(n, 3) on a copter whose camera looks down; the lever arm leads forward, right and down to the camera."""
    forward, right, down = lever_arm_m
    return centres_m - enu_from_cam @ np.array([right, -forward, down])
