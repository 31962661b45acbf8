"""Cards as users bring them home, without pixels: a flight, some everyday events, and the user's settings."""

from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from hashlib import sha256

import numpy as np
from scipy.interpolate import CubicSpline, PchipInterpolator

from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.core.geometry.rotations import (
    ENU_FROM_NED,
    FRD_FROM_RDF,
    enu_from_cam,
    ned_from_frd,
    quaternion_from_rotation,
)
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount
from epitransfer.pipeline.inputs.readers.flight_log import (
    AttitudeStream,
    ExposureStream,
    FlightLog,
    PositionStream,
    TimeBase,
)
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PhotoAttitude, PhotoPosition
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from tests.support.scenes.logged_strip import BEGIN, BEGIN_NS, DOWN, HOME, NS, ns

EVENTS = (
    "second drone", "second camera", "second battery", "clock set", "clock restarts", "counter wraps", "copies",
    "stale tags", "lost photos", "stub of a log", "log of another day", "timer", "one folder",
)  # fmt: skip
RARE_EVENTS = ("triggers by timer", "log of an earlier flight", "a week later", "late tags", "other zero", "no fix")
SETTINGS = ("rough mount", "no mount", "rough offset", "wrong zone")
MISHAPS = ("part of a flight", "foreign log", "wrong tags")
KINDS = ("bare", "bare", "tagged", "dji")
"""A camera on an autopilot, without or with a receiver of its own; and a drone that tags its photos, without a log.

A "plain" camera has only positions in EXIF, and no log.
"""
SHAPES = ("grid", "grid", "strip", "climb")
LENS = CameraCalibration(
    Camera("pinhole", 4000, 3000, 2800.0, 2800.0, 1999.5, 1499.5), "EXIF", LensSigmas(0.04, 0, 40, 120, 0)
)
HEIGHT_M = 60.0
# Of the step along a strip.
_CLIMB_SHARE = 0.15
# Sigmas of east, north and up, m, and of yaw, pitch and roll, rad; and the time for which each holds, s.
_UNITS = np.repeat([1.0, np.radians(1.0)], 3)
_GUSTS = _UNITS * (0.15, 0.15, 0.1, 1.0, 2.0, 2.0), 2.0
_LOG_ERRORS = (
    (_UNITS * (0.6, 0.6, 1.0, 1.0, 0.2, 0.2), 3600.0),
    (_UNITS * (0.2, 0.2, 0.2, 0.3, 0.1, 0.1), 30.0),
    (_UNITS * (0.02, 0.02, 0.02, 0.05, 0.05, 0.05), 0.4),
)
_DAY_S = 86_400.0
_NEVER_SET = datetime(2000, 1, 1, tzinfo=UTC)


@dataclass(frozen=True)
class Exposure:
    """The truth of a file. Its copies have the same one."""

    sortie: tuple
    time_s: float  # since BEGIN
    centre_m: np.ndarray
    rotation: np.ndarray


@dataclass(frozen=True)
class _Flight:
    start_s: float  # of the log, since BEGIN
    exposure_s: np.ndarray  # since that start
    end_s: float
    path: PchipInterpolator  # east, north, up, and yaw in radians

    @classmethod
    def draw(cls, rng, start_s, east_m, *, by_timer, shape="grid"):
        """Some strips at a speed that the wind changes, a single one, or a vertical climb."""
        speed, wind, step_m = rng.uniform(4.0, 9.0), rng.uniform(0.0, 0.15), rng.uniform(12.0, 22.0)
        per_strip = rng.integers(6, 13) + 4 * (shape != "grid")
        time_s = rng.uniform(30.0, 60.0)
        keys = [(0.0, east_m, -20.0, 0.0, 0.0), (20.0, east_m, -20.0, HEIGHT_M, 0.0)]
        for strip in range(rng.integers(2, 5) if shape == "grid" else 1):
            for k in range(per_strip)[:: (-1) ** strip]:
                place_m = east_m + 25.0 * strip, step_m * k, HEIGHT_M
                if shape == "climb":
                    place_m = east_m, -20.0, HEIGHT_M + _CLIMB_SHARE * step_m * k
                keys.append((time_s, *place_m, np.pi * (strip % 2)))
                time_s += step_m / (speed * (1.0 + wind * (-1) ** strip)) + rng.normal(0.0, 0.05)
            time_s += rng.uniform(3.0, 9.0)
        exposure_s = np.array([key[0] for key in keys[2:]])
        if by_timer:
            exposure_s = np.arange(exposure_s[0], exposure_s[-1], float(np.ceil(step_m / speed)))
        yaw_rad = keys[-1][4]
        keys += [(time_s + 25.0, east_m, -20.0, HEIGHT_M, yaw_rad), (time_s + 50.0, east_m, -20.0, 0.0, yaw_rad)]
        keys = np.array(keys)
        return cls(start_s, exposure_s, keys[-1, 0], PchipInterpolator(keys[:, 0], keys[:, 1:]))

    def repeat(self, later_s, east_m):
        """The same mission at another time and place."""
        path = PchipInterpolator(self.path.x, self.path(self.path.x) + np.array([east_m, 0.0, 0.0, 0.0]))
        return replace(self, start_s=self.start_s + later_s, path=path)

    def sway(self, time_s):
        """(n, 6) position, yaw, pitch and roll of the vehicle in the gusts of this flight."""
        return np.pad(self.path(time_s), ((0, 0), (0, 2))) + self._wander(time_s, *_GUSTS)

    def _wander(self, time_s, sigmas, holds_s):
        """(n, 6) smooth noise. Each flight has its own, also one that repeats a mission."""
        rng = np.random.default_rng([abs(round(1e3 * self.start_s)), round(1e3 * holds_s)])
        knots_s = np.arange(-holds_s, self.end_s + 2.0 * holds_s, holds_s)
        return CubicSpline(knots_s, rng.normal(0.0, sigmas, (len(knots_s), 6)))(time_s)

    def record(self, name, *, has_events, end_s=None):
        time_s = np.arange(0.0, end_s or self.end_s, 0.2)
        logged = self.sway(time_s) + sum(self._wander(time_s, *error) for error in _LOG_ERRORS)
        latitude, longitude, height_m = HOME.geodetic_from_enu(logged[:, :3])
        above_takeoff_m = logged[:, 2] - logged[0, 2]
        n = len(time_s)
        flags = np.zeros(n, np.int64)
        positions = PositionStream(
            "POS", ns(time_s), latitude, longitude, height_m, height_m - 48.0, above_takeoff_m, np.full(n, np.nan),
            np.full(n, 0.9), np.full(n, 1.5), flags, fused=True,
        )  # fmt: skip
        q_wxyz = quaternion_from_rotation(ned_from_frd(*logged[:, 3:].T))
        triggers_s = self.exposure_s[self.exposure_s < time_s[-1]] if has_events else []
        events = ExposureStream("CAM", ns(triggers_s), np.arange(len(triggers_s)), feedback=False, sigma_s=0.05)
        exposures = (events,) if len(triggers_s) else ()
        attitudes = AttitudeStream("ATT", ns(time_s), q_wxyz, "vehicle", "ned", flags)
        anchors_ns = ns(time_s[[0, -1]])
        base = TimeBase("boot", anchors_ns, BEGIN_NS + round(self.start_s * NS) + anchors_ns, source="GPS")
        return FlightLog(
            name, "test log", {}, base, positions=(positions,), attitudes=(attitudes,), exposures=exposures
        )


@dataclass
class Card:
    """Photos, logs and settings, and the truth of each file by its location."""

    kind: str
    events: list
    shape: str = "grid"
    pitch_deg: float = -90.0  # of the camera
    mount: Mount = DOWN  # as the user gives it
    clock_offset_s: float | None = None  # the same
    has_fix: bool = True  # whether the receiver of a camera has ever had one
    zeros_m: list = field(default_factory=lambda: [0.0])  # from which its heights count
    photos: list = field(default_factory=list)
    logs: list = field(default_factory=list)
    right_logs: list = field(default_factory=list)  # those of its flights
    truth: dict = field(default_factory=dict)
    flights: list = field(default_factory=list)

    @classmethod
    def draw(cls, seed, kind=None, events=None, shape=None):
        """What is not given is drawn. `events` includes the rare ones and the settings."""
        rng, rare = np.random.default_rng([seed, 147]), np.random.default_rng([seed, 154])
        if events is None:
            events = rng.choice(EVENTS, rng.choice(4, p=(0.05, 0.3, 0.35, 0.3)), replace=False).tolist()
            events += [rare.choice(some).item() for some in (RARE_EVENTS, SETTINGS) if rare.random() < 0.5]
        kind = kind or ("plain" if rare.random() < 0.2 else rng.choice(KINDS).item())
        shape = shape or rare.choice(SHAPES).item()
        pitch_deg = {"grid": -90.0, "strip": rare.choice((-90.0, -45.0, -21.0)).item(), "climb": -45.0}[shape]
        card = cls(kind, events, shape, pitch_deg)
        has_serials = rng.random() < 0.5
        zone_s = 3600.0 * rng.integers(-8, 10)
        for drone in range(1 + ("second drone" in events)):
            flights = card._fly(rng, drone)
            card.flights += flights
            for camera in range(1 + ("second camera" in events and card.has_logs and not drone)):
                card._photograph(rng, flights, f"{'ab'[drone]}{camera}", zone_s, has_serial=has_serials)
        if card.has_logs:
            card._add_logs(rng, flights[0])
            card._choose_settings(rare, zone_s)
        if "copies" in events:
            card._add_copies(rng)
        card.photos.sort(key=lambda photo: photo.location)
        return card

    def add_mishap(self, seed, mishap=None):
        """Two of three cards with logs get one, unless it is given."""
        rng = np.random.default_rng([seed, 169])
        if mishap is None and self.has_logs and rng.random() < 2 / 3:
            mishap = rng.choice(MISHAPS if self.kind == "tagged" else MISHAPS[:2]).item()
        if mishap is not None:
            steps = self._keep_part, self._add_foreign_log, self._spoil_tags
            steps[MISHAPS.index(mishap)](rng)
            self.events = [*self.events, mishap]
        return self

    def _keep_part(self, rng):
        times_s = np.unique([self.truth[photo.location].time_s for photo in self.photos])
        count = min(max(round(len(times_s) * rng.uniform(0.3, 0.7)), 8), len(times_s))
        kept_s = times_s[rng.integers(len(times_s) - count + 1) :][:count]
        self.photos = [photo for photo in self.photos if self.truth[photo.location].time_s in kept_s]
        self.truth = {photo.location: self.truth[photo.location] for photo in self.photos}

    def _add_foreign_log(self, rng):
        """Of the same day. It may be the same mission over the next field, and it may replace the right log."""
        later_s = rng.choice((-1.0, 1.0)) * rng.uniform(1500.0, 20_000.0)
        flight = self.flights[0].repeat(later_s, rng.uniform(40.0, 90.0))
        if rng.random() < 0.5:
            by_timer = bool({"timer", "triggers by timer"} & set(self.events))
            flight = _Flight.draw(rng, later_s, rng.uniform(-90.0, 90.0), by_timer=by_timer, shape=self.shape)
        others = [log for log in self.logs if rng.random() < 0.6]
        self.logs = [*others, flight.record("foreign.BIN", has_events="timer" not in self.events)]

    def _spoil_tags(self, rng):
        """The firmware of a camera writes a wrong longitude."""
        off_deg = rng.choice((-44.0, 0.01, 0.001))
        for row, photo in enumerate(self.photos):
            wrong = replace(photo.position, longitude_deg=photo.position.longitude_deg + off_deg)
            self.photos[row] = replace(photo, position=wrong)

    @property
    def has_logs(self):
        return self.kind in ("bare", "tagged")

    @property
    def is_ambiguous(self):
        """Whether only the user knows which of two inputs is wrong, or what no input shows."""
        lacks_log = not {log.name for log in self.right_logs} <= {log.name for log in self.logs}
        hides_clock = self.kind == "bare" and "timer" in self.events and self.shape != "grid"
        if self.kind == "plain":
            return not self.has_fix
        return self.has_logs and (lacks_log or hides_clock or "wrong zone" in self.events)

    def measure_offsets_s(self):
        """UTC minus the camera's time, for each photo."""
        return [self.truth[one.location].time_s - (one.time - BEGIN).total_seconds() for one in self.photos]

    def _fly(self, rng, drone):
        draw = partial(_Flight.draw, by_timer=bool({"timer", "triggers by timer"} & set(self.events)), shape=self.shape)
        flights = [draw(rng, rng.uniform(0.0, 30.0), 150.0 * drone)]
        if {"second battery", "clock restarts", "a week later", "other zero"} & set(self.events):
            start_s = flights[0].start_s + flights[0].end_s + rng.uniform(60.0, 900.0)
            start_s += 7.0 * _DAY_S * ("a week later" in self.events)
            flights.append(draw(rng, start_s, 150.0 * drone + (60.0 if self.shape == "grid" else 25.0)))
        if self.has_logs:
            has_events = "timer" not in self.events
            self.right_logs += [one.record(f"{drone}{k}.BIN", has_events=has_events) for k, one in enumerate(flights)]
        return flights

    def _choose_settings(self, rng, zone_s):
        """Positions on a line do not show a roll about it, so there only the pitch is rough."""
        angles_deg = np.array([0.0, self.pitch_deg, 0.0])
        if "rough mount" in self.events:
            angles_deg[rng.integers(3) if self.shape == "grid" else 1] += rng.uniform(-70.0, 70.0)
        self.mount = Mount(None if "no mount" in self.events else tuple(np.radians(angles_deg).tolist()))
        offsets_s = self.measure_offsets_s()
        # One offset is only meant for one clock.
        if "rough offset" in self.events and np.ptp(offsets_s) < 2.0:
            self.clock_offset_s = float(round(offsets_s[0] + rng.uniform(-8.0, 8.0)))
        if "wrong zone" in self.events:
            self.clock_offset_s = float(-zone_s + rng.choice((-3600.0, 3600.0)))

    def _set_clock(self, rng, times_s, flight_of, zone_s):
        """What the clock of a camera shows, in whole seconds. That of a timer was set before the flight."""
        off_s = rng.uniform(-9.0, 9.0) if "timer" in self.events or not self.has_logs else rng.uniform(-200.0, 200.0)
        shown_s = times_s + zone_s + off_s
        # Nothing but events would tell the offset of a clock that is far off.
        can_be_found = "timer" not in self.events or self.kind != "bare"
        if "clock restarts" in self.events and can_be_found:
            for number in range(flight_of.max() + 1):
                own = flight_of == number
                shown_s[own] = (
                    (_NEVER_SET - BEGIN).total_seconds() + times_s[own] - times_s[own][0] + rng.uniform(20.0, 90.0)
                )
        elif "clock set" in self.events and can_be_found:
            step_s = rng.choice((-1.0, 1.0)) * rng.choice((rng.uniform(8.0, 100.0), 3600.0))
            is_between = flight_of.any() and rng.random() < 0.5
            shown_s[np.argmax(flight_of) if is_between else rng.integers(4, max(len(times_s) - 4, 5)) :] += step_s
        return [BEGIN + timedelta(seconds=float(np.floor(one))) for one in shown_s]

    def _photograph(self, rng, flights, body, zone_s, *, has_serial):
        flight_of = np.concatenate([np.full(len(one.exposure_s), k) for k, one in enumerate(flights)])
        times_s = np.concatenate([one.start_s + one.exposure_s for one in flights])
        poses = np.vstack([one.sway(one.exposure_s) for one in flights])
        shown = self._set_clock(rng, times_s, flight_of, zone_s)
        first = (
            9999 - rng.integers(3, max(len(times_s) - 3, 4))
            if "counter wraps" in self.events
            else rng.choice((1, rng.integers(9000)))
        )
        is_kept = np.ones(len(times_s), bool)
        if "lost photos" in self.events:
            is_kept = rng.random(len(times_s)) > rng.uniform(0.05, 0.25)
        stale_until = rng.choice((len(times_s), rng.integers(5, 12))) if "stale tags" in self.events else 0
        self.has_fix &= stale_until < len(times_s) - 3
        stale_m = np.append(rng.normal(0.0, rng.choice((100.0, 5000.0)), 2), 0.0)
        tagged_m = self._measure_positions(rng, flights)
        for k in np.flatnonzero(is_kept):
            wraps, number = divmod(first + k - 1, 9999)
            folder = "card" if "one folder" in self.events else f"card/{body}/{100 + wraps}MEDIA"
            name = f"DSC{number + 1:05}"
            while f"{folder}/{name}.JPG" in self.truth:
                name += " (1)"
            truth = Exposure((body, flight_of[k]), times_s[k], poses[k, :3], self._aim(poses[k, 3:]))
            digest = sha256(f"{body}-{k}".encode()).hexdigest()
            photo = PhotoRecord(
                f"{folder}/{name}.JPG", name, digest, 4000, 3000, "A", "B", shown[k], "exif (zone unknown)",
                camera=LENS, pose_problem="no GPS position", serial=body * has_serial,
            )  # fmt: skip
            if self.kind == "dji":
                attitude = PhotoAttitude(np.degrees(poses[k, 3]) + 0.1 * (k % 2), self.pitch_deg, 0.0, "xmp gimbal")
                photo = replace(
                    _tag(photo, rng.normal(truth.centre_m, 0.2), is_doubted="no fix" in self.events),
                    attitude=attitude,
                    relative_m=float(tagged_m[k, 2]),
                    pose_problem="",
                )
            elif k < stale_until:
                photo = _tag(photo, stale_m)
            elif self.kind != "bare":
                photo = _tag(photo, rng.normal(tagged_m[k], 0.7))
            self.photos.append(photo)
            self.truth[photo.location] = truth

    def _aim(self, vehicle_rad):
        """A camera on an autopilot is fixed to its vehicle. The others hang from a gimbal."""
        pitch_rad = np.radians(self.pitch_deg)
        if not self.has_logs:
            return enu_from_cam(vehicle_rad[0], pitch_rad, 0.0)
        return ENU_FROM_NED @ ned_from_frd(*vehicle_rad) @ ned_from_frd(0.0, pitch_rad, 0.0) @ FRD_FROM_RDF

    def _measure_positions(self, rng, flights):
        """What a camera's receiver gives at each exposure, without noise."""
        age_s = rng.uniform(0.3, 1.0) if "late tags" in self.events and self.kind != "dji" else 0.0
        places_m = [one.sway(one.exposure_s - age_s)[:, :3] for one in flights]
        if "other zero" in self.events:
            step_m = rng.choice((-1.0, 1.0)) * rng.choice((rng.uniform(2.0, 30.0), 350.0))
            places_m[1][:, 2] += step_m
            self.zeros_m.append(step_m)
        return np.vstack(places_m)

    def _add_logs(self, rng, flight):
        self.logs = list(self.right_logs)
        if "log of an earlier flight" in self.events:
            earlier = flight.repeat(-_DAY_S * rng.integers(1, 30) + rng.normal(0.0, 3000.0), rng.uniform(40.0, 90.0))
            is_instead = rng.random() < 0.3
            self.logs = [
                *self.logs * (not is_instead),
                earlier.record("earlier.BIN", has_events="timer" not in self.events),
            ]
        if "stub of a log" in self.events:
            # The autopilot was switched on before the flight, and may have taken test shots.
            stub = _Flight.draw(rng, -rng.uniform(40.0, 600.0), 0.0, by_timer=False)
            stub = replace(stub, exposure_s=np.sort(rng.uniform(1.0, 9.0, rng.integers(5))))
            self.logs.append(stub.record("stub.BIN", has_events=True, end_s=10.0))
        if "log of another day" in self.events:
            other = _Flight.draw(rng, -_DAY_S * rng.integers(1, 30) + rng.normal(0.0, 3000.0), 0.0, by_timer=False)
            is_instead = rng.random() < 0.1
            self.logs = [
                *self.logs * (not is_instead),
                other.record("other.BIN", has_events="timer" not in self.events),
            ]

    def _add_copies(self, rng):
        """A backup of the same files, or what a ground station has tagged."""
        is_backup = rng.random() < 0.3
        for photo in self.photos[: rng.choice((len(self.photos), 5))]:
            folder = photo.location.rpartition("/")[0]
            truth = self.truth[photo.location]
            copy = replace(photo, location=f"{folder}/backup/{photo.frame_id}.JPG")
            if not is_backup:
                name = f"{photo.frame_id}_geotag"
                tagged = _tag(photo, rng.normal(truth.centre_m, 0.2))
                copy = replace(
                    tagged, location=f"{folder}/geotagged/{name}.JPG", frame_id=name, sha256=photo.sha256[::-1]
                )
            self.photos.append(copy)
            self.truth[copy.location] = truth


def _tag(photo, centre_m, *, is_doubted=False):
    latitude, longitude, height_m = map(float, HOME.geodetic_from_enu(centre_m))
    position = PhotoPosition(latitude, longitude, "exif position", is_doubted=is_doubted)
    return replace(photo, position=position, absolute_m=height_m - 48.0, pose_problem="no attitude")
