"""One flight without pixels, as every source of poses would record it. All have errors as large as they state."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest import mock

import numpy as np
from scipy.interpolate import CubicSpline
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.example.autopilot import SimulatedAutopilot, SimulatedReceiver
from epitransfer.pipeline.example.dataflash_log import encode_dataflash
from epitransfer.pipeline.example.flight import FIRST_EXPOSURE
from epitransfer.pipeline.example.site import ORIGIN
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import MarkFile, assign_marks
from epitransfer.pipeline.ingest.georeferencing.ingest_findings import list_problems
from epitransfer.pipeline.ingest.georeferencing.located_photos import admit_without_attitude
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount, select_streams
from epitransfer.pipeline.ingest.georeferencing.photo_poses import georeference
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.photos.mrk import read_marks
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from tests.support.files import simulated_tlog
from tests.support.files.photo_files import exif_block, vendor_packet, write_photo
from tests.support.files.simulated_ulog import encode_ulog
from tests.support.scenes.autopilot_flights import CopterFlight
from tests.support.scenes.everyday_jobs import write_ppk_events
from tests.support.shortcuts import build_tables

TAGS = ("none", "plain", "rtk", "ppk")
FILES = ("a.MRK", "list.csv", "rough.csv", "track.pos", "a_events.pos", "a.BIN", "b.ulg", "c.tlog", "bare.tlog")
LEVER_ARM_M = 0.15, -0.1, 0.3
_PLAIN_M, _RTK_M = np.array([1.2, 1.2, 1.8]), np.array([0.02, 0.02, 0.03])


class PoseSources:
    """All receivers share one antenna, which is the origin of the body."""

    def __init__(self, folder, seed, *, has_rtk_log):
        self.folder, self.rng = folder, np.random.default_rng(seed)
        flight = CopterFlight.fly("grid", seed)
        self.flight = flight = replace(flight, exposure_s=flight.exposure_s[2:10].round(3))
        self.true_m = flight.poses[1]
        self.times = [FIRST_EXPOSURE + timedelta(seconds=time_s) for time_s in flight.exposure_s]
        north, east, down = Rotation.from_euler("ZYX", flight.body_rad).apply(LEVER_ARM_M).T
        self.antenna_m = CubicSpline(flight.time_s, flight.centre_m - np.column_stack([east, north, -down]))
        self.photos = {kind: self._tag_photos(kind) for kind in TAGS}
        self.marks = {kind: self._write_marks(_RTK_M if kind == "rtk" else _PLAIN_M) for kind in TAGS}
        self._write_solutions()
        self._write_logs(has_rtk_log)
        logs = {name: read_log(str(folder / name)) for name in FILES[1:]}
        mounts = {has_arm: Mount((0.0, -np.pi / 2, 0.0), LEVER_ARM_M if has_arm else (0, 0, 0)) for has_arm in (0, 1)}
        self.streams = {(name, k): select_streams(logs[name], mount=mounts[k]) for name in logs for k in mounts}

    def _draw_error_m(self, sigmas_m):
        """Up to one and a half sigmas, so that chance does not reach three."""
        return self.rng.uniform(-1.5, 1.5, 3) * sigmas_m

    def _measure(self, sigmas_m):
        return np.column_stack(ORIGIN.geodetic_from_enu(self.true_m + self._draw_error_m(sigmas_m))).tolist()

    def _tag_photos(self, kind):
        photos = []
        yaws_deg = np.degrees(np.interp(self.flight.exposure_s, self.flight.time_s, self.flight.body_rad[:, 0])) % 360
        for k, place in enumerate(self._measure(_PLAIN_M if kind == "plain" else _RTK_M)):
            where = None if kind == "none" else dict(zip(("latitude", "longitude", "altitude"), place, strict=True))
            tags = {"FlightYawDegree": yaws_deg[k], "AbsoluteAltitude": place[2], "RtkFlag": 16}
            if kind == "rtk":
                tags |= {"RtkFlag": 50, "RtkStdLon": 0.02, "RtkStdLat": 0.02, "RtkStdHgt": 0.03}
            if kind == "ppk":
                tags = vendor_packet({"c:GPSXYAccuracy": "0.02", "c:GPSZAccuracy": "0.03", "c:VertCS": "ellipsoidal"})
            exif = exif_block(place=where, taken=f"{self.times[k] + timedelta(hours=2):%Y:%m:%d %H:%M:%S}")
            path = self.folder / f"DJI_{k + 1:04}.JPG"
            write_photo(path, xmp=None if kind == "none" else tags, exif=exif)
            photos.append(read_photo(str(path)))
        return photos

    def _write_marks(self, sigmas_m):
        lines = []
        for k, (latitude, longitude, height_m) in enumerate(self._measure(sigmas_m)):
            week, second = divmod((self.times[k] - datetime(1980, 1, 6, tzinfo=UTC)).total_seconds() + 18, 604_800)
            east, north, up = 1000 * (self.true_m[k] - self.antenna_m(self.flight.exposure_s[k]))
            lines.append(
                f"{k + 1}\t{second:.6f}\t[{week:.0f}]\t{north:.0f},N\t{east:.0f},E\t{-up:.0f},V\t{latitude},Lat\t"
                f"{longitude},Lon\t{height_m},Ellh\t{', '.join(map(str, sigmas_m))}\t{50 if sigmas_m[0] < 1 else 16},Q"
            )
        return MarkFile(str(self.folder / "a.MRK"), tuple(read_marks("\n".join(lines).encode())))

    def _write_solutions(self):
        for name, sigmas_m in (("list.csv", _RTK_M), ("rough.csv", _PLAIN_M)):
            rows = [[f"DJI_{k:04}.JPG", *place, *sigmas_m[1:]] for k, place in enumerate(self._measure(sigmas_m), 1)]
            header = "image,latitude_deg,longitude_deg,ellipsoidal_m,sigma_horizontal_m,sigma_vertical_m"
            (self.folder / name).write_text("\n".join([header, *(",".join(map(str, row)) for row in rows)]))
        for name, time_s in (("a_events.pos", self.flight.exposure_s), ("track.pos", self.flight.time_s[::2])):
            times = [FIRST_EXPOSURE + timedelta(seconds=one) for one in time_s]
            write_ppk_events(self.folder / name, times, ORIGIN, self.antenna_m(time_s))

    def _write_logs(self, has_rtk):
        sigmas_m = _RTK_M if has_rtk else _PLAIN_M
        # A plain receiver states too little, as flown ones do.
        receiver = SimulatedReceiver(
            (0.02, 0.03) if has_rtk else (0.15, 0.25), has_rtk, error_m=self._draw_error_m(sigmas_m)
        )
        logged = (
            self.flight.record(self.rng, np.array(LEVER_ARM_M)),
            SimulatedAutopilot((receiver,), height_error_m=9.0),
        )
        for name, encode in (
            ("a.BIN", encode_dataflash),
            ("b.ulg", encode_ulog),
            ("c.tlog", simulated_tlog.encode_tlog),
        ):
            (self.folder / name).write_bytes(encode(*logged))
        with mock.patch.object(simulated_tlog, "list_parameters", return_value={}):
            (self.folder / "bare.tlog").write_bytes(simulated_tlog.encode_tlog(*logged))

    def ingest(self, tags, files, *, has_arm=True, is_renamed=False, positions_of="auto"):
        """The errors of the cameras and their sigmas, (k, 3) each; and the warnings."""
        photos = self.photos[tags]
        if is_renamed:
            names = zip(photos, "hcfadgbe", strict=True)
            photos = [replace(one, location=str(self.folder / f"{name}.JPG"), frame_id=name) for one, name in names]
        marks = [self.marks[tags]] if "a.MRK" in files else []
        logs = [self.streams[name, has_arm] for name in files if name != "a.MRK"]
        assigned = assign_marks(photos, marks)
        placed = georeference(photos, logs, {}, marks=assigned.mark_by_photo, positions_of=positions_of)
        records = admit_without_attitude(placed.records)
        tables = build_tables(records, marks, root="", height_datum="auto", geoid=None, assignment=assigned)
        place, sigmas_m = (
            np.array([tables.frames[name].to_pylist() for name in names], float)
            for names in (
                ("latitude_deg", "longitude_deg", "height_m"),
                ("sigma_east_m", "sigma_north_m", "sigma_up_m"),
            )
        )
        return (
            ORIGIN.enu_from_geodetic(*place) - self.true_m,
            sigmas_m.T,
            sorted(list_problems(tables, placed, logs, [])),
        )
