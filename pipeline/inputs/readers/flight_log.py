"""FlightLog: the result of every log reader."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from typing import Any, Literal

import numpy as np
import numpy.typing as npt

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import ned_from_frd, quaternion_from_rotation
from epitransfer.pipeline.inputs.readers.calibration_checks import StatedCamera
from epitransfer.pipeline.inputs.readers.stream_identity import StreamIdentity

Nanoseconds = npt.NDArray[np.int64]
Frame = Literal["ned", "heading", "body"]
Subject = Literal["antenna", "body", "camera"]

NS_PER_S, NS_PER_MS, NS_PER_US = 1_000_000_000, 1_000_000, 1_000
# Of a stream that is the only one of its kind.
_NO_IDENTITY = StreamIdentity()
CUT = "the file ends in the middle of a record"


@dataclass(frozen=True, slots=True)
class TimeBase:
    """Relation between the clock of a log and UTC."""

    epoch: Literal["utc", "boot"]  # "boot": the log times count from an arbitrary start
    # (k,) log times at which UTC is known.
    anchor_log_ns: Nanoseconds = field(default_factory=lambda: np.empty(0, np.int64))
    anchor_utc_ns: Nanoseconds = field(default_factory=lambda: np.empty(0, np.int64))  # (k,) UTC at these log times
    # The log times are arrival times, later than UTC by an unknown delay: the earliest are the most accurate.
    late: bool = False
    source: str = ""  # Message that holds UTC, shown to the user
    problem: str = ""  # Known problem of the clock, or empty
    drift: float = 0.0  # Growth of UTC minus the log time, s/s, if the clock is far worse than a quartz
    is_local: bool = False  # The anchors are the local time of an unknown zone, and not UTC


def _no_values() -> Any:
    return np.empty(0)


class _OptionalColumns:
    """Fills the columns of a stream that are not given: segments with zeros, others with NaN."""

    __slots__ = ()

    def __post_init__(self: Any) -> None:
        n = len(self.time_ns)
        for column in fields(self):
            if column.default_factory is _no_values and len(getattr(self, column.name)) < n:
                values = np.zeros(n, np.int64) if column.name == "segment" else np.full(n, np.nan)
                object.__setattr__(self, column.name, values)


class HeightSource(StrEnum):
    """The sensor whose heights a navigation filter follows."""

    BAROMETER = "the barometer"
    RECEIVER = "the receiver"
    RANGE_FINDER = "a range finder"
    EXTERNAL = "external navigation"


@dataclass(frozen=True, slots=True)
class Receiver:
    """A GNSS receiver of an autopilot."""

    delay_s: float = math.nan  # By which the firmware takes its fixes to be older than their times; NaN if not logged
    antenna_m: tuple[float, ...] = (0.0, 0.0, 0.0)  # From the origin of the body: forward, right, down
    is_timed: bool = True  # False if its times are those of a radio link, and too rough to place a photo
    is_antenna_logged: bool = True  # False if the log lacks the parameters for `antenna_m`
    drift_m: float = math.nan  # Sigma of the wander of its fixes on each level axis, if its velocities show it


@dataclass(frozen=True, slots=True)
class PositionStream(_OptionalColumns):
    """Geodetic positions of the vehicle over time, WGS 84; (n,) columns, NaN where a height or sigma is unknown."""

    stream: str  # Name of the message or topic, with the instance if there are several ("POS", "GPS[1]", "/fix")
    time_ns: Nanoseconds
    latitude_deg: Floats
    longitude_deg: Floats
    ellipsoidal_m: Floats = field(default_factory=_no_values)
    # Above mean sea level, by the geoid model or barometer of the vehicle.
    amsl_m: Floats = field(default_factory=_no_values)
    above_home_m: Floats = field(default_factory=_no_values)  # Above home or take-off
    barometric_m: Floats = field(default_factory=_no_values)  # With an arbitrary zero
    sigma_horizontal_m: Floats = field(default_factory=_no_values)  # Of east and of north
    sigma_vertical_m: Floats = field(default_factory=_no_values)
    segment: Ints = field(default_factory=_no_values)  # Never interpolate across segments (filter reset, lost fix)
    fused: bool = False  # From a navigation filter; preferred to a single receiver
    # Image of each row if the positions belong to images (`time_ns` may then be 0), or empty.
    image_names: tuple[str, ...] = ()
    frame: str = ""  # Name of the coordinate frame at these positions in a bag, usually the antenna; or empty
    receiver: Receiver | None = None  # If these are the fixes of an autopilot's receiver
    in_use: Floats = field(default_factory=_no_values)  # 1 where the filter follows that receiver, else 0
    height_source: HeightSource | None = None  # Of a filter, if the log says
    delay_sigma_s: float = math.nan  # Of the constant error of the times; NaN if it is unknown for the format
    subject: Subject = "body"  # A vehicle logs its body; PPK gives an antenna, and a list the camera
    identity: StreamIdentity = _NO_IDENTITY


@dataclass(frozen=True, slots=True)
class AttitudeStream(_OptionalColumns):
    """Attitudes of the vehicle or its gimbal over time; the other columns are those of `PositionStream`."""

    stream: str
    time_ns: Nanoseconds
    q_wxyz: Floats  # (n, 4) unit quaternions `frame`_from_FRD
    subject: Literal["vehicle", "gimbal"]  # The x axis of a "gimbal" is its optical axis
    frame: Frame  # "ned": true north; "heading": level, x along the vehicle's heading; "body": the vehicle's FRD body
    segment: Ints = field(default_factory=_no_values)
    image_names: tuple[str, ...] = ()
    child: str = ""  # Name of the coordinate frame with these attitudes in a bag, or empty
    at_exposures: bool = False  # Logged only with each photo: a sample holds around its time, and is not interpolated
    identity: StreamIdentity = _NO_IDENTITY


@dataclass(frozen=True, slots=True)
class ExposureStream:
    """Logged exposures. Positions in the same messages are not used, because they are from a different time."""

    stream: str
    time_ns: Nanoseconds
    sequence_number: Ints  # (n,) logged number, -1 if unknown
    feedback: bool  # The camera reported the exposure (hot shoe); otherwise a trigger command
    sigma_s: float  # Of the difference between logged time and exposure (quantisation, shutter lag)
    image_names: tuple[str, ...] = ()  # Logged names of the image files, empty strings if unknown; or an empty tuple
    gimbal: str = ""  # The stream of the gimbal that carries this camera, if the log says so


@dataclass(frozen=True, slots=True)
class LocalPoseStream(_OptionalColumns):
    """Poses in a local frame, without geographic coordinates: motion capture, odometry, SLAM, a COLMAP model."""

    stream: str
    time_ns: Nanoseconds
    position_m: Floats  # (n, 3) origin of the child in the parent frame
    q_wxyz: Floats  # (n, 4) unit quaternions parent_from_child
    parent: str  # Name of the reference frame ("map", "world"), or empty
    child: str  # Name of the moving frame ("base_link", "drone"), or empty
    # A "body" also needs the pose of the camera on it (from the bag or `ingest.mount`).
    subject: Literal["camera", "body"]
    axes: Literal["flu", "frd", "rdf"]  # Of the child: "flu" (ROS, REP 103), "frd" (aerospace), "rdf" (camera)
    image_names: tuple[str, ...] = ()
    segment: Ints = field(default_factory=_no_values)
    sigma_horizontal_m: Floats = field(default_factory=_no_values)  # Of x and of y; NaN if not stated
    sigma_vertical_m: Floats = field(default_factory=_no_values)  # Of z
    identity: StreamIdentity = _NO_IDENTITY


@dataclass(frozen=True, slots=True)
class FixedTransform:
    """A constant transform between two frames, such as the pose of a camera or a LiDAR on a body."""

    parent: str
    child: str
    translation_m: Floats  # (3,) origin of the child in the parent
    q_wxyz: Floats  # (4,) parent_from_child
    source: str  # Topic


@dataclass(frozen=True, slots=True)
class ImageStream:
    """Images in a bag or video. Their pixels are read later."""

    stream: str  # Topic, or file name of the video
    time_ns: Nanoseconds  # (n,) exposure times: header stamps, or presentation times
    frame: str  # Name of the camera's coordinate frame, or empty
    encoding: str  # As named in the source ("bgr8", "jpeg", "h264")
    width: int  # 0 when unknown before decoding, like the height
    height: int
    note: str = ""  # Known problem of the times, or empty
    log_ns: Nanoseconds | None = None  # (n,) when a bag recorded them; its index finds them by these times
    identity: StreamIdentity = _NO_IDENTITY
    lead_ns: int = 0  # From the beginning of a bag to the first image


@dataclass(frozen=True, slots=True)
class LoggedCamera:
    """A camera calibration in a log: intrinsics of the published images, after binning and region of interest."""

    stream: str  # Topic
    frame: str  # Name of the camera's coordinate frame, or empty
    camera: Camera
    stated: StatedCamera | None = None  # Before binning and region of interest, if the log has these
    other: LoggedCamera | None = None  # If the name of the images' topic is wrong about whether they are rectified


@dataclass(frozen=True, slots=True)
class SweepStream:
    """LiDAR sweeps in a bag. Their points are read later."""

    stream: str  # Topic
    time_ns: Nanoseconds  # (n,) header stamps
    frame: str  # Name of the sensor's coordinate frame
    fields: tuple[str, ...]  # Of the points
    points: int  # Total number
    log_ns: Nanoseconds | None = None  # As in `ImageStream`
    identity: StreamIdentity = _NO_IDENTITY


@dataclass(frozen=True, slots=True)
class Sweep:
    """One LiDAR sweep."""

    time_ns: int  # Header stamp
    p_in_sensor_m: Floats  # (n, 3) finite points, without the origin
    delay_s: Floats  # (n,) delay of each point after the stamp; zeros when unknown


@dataclass(frozen=True, slots=True)
class FlightLog:
    """The content of a log, bag, subtitle file or trajectory."""

    location: str  # Path or URL
    format_name: str  # Shown to the user ("ArduPilot DataFlash")
    counts: Mapping[str, int]  # Number of messages by type or topic
    time_base: TimeBase
    positions: tuple[PositionStream, ...] = ()
    attitudes: tuple[AttitudeStream, ...] = ()
    exposures: tuple[ExposureStream, ...] = ()
    poses: tuple[LocalPoseStream, ...] = ()
    transforms: tuple[FixedTransform, ...] = ()
    images: tuple[ImageStream, ...] = ()
    cameras: tuple[LoggedCamera, ...] = ()
    sweeps: tuple[SweepStream, ...] = ()
    losses: tuple[str, ...] = ()  # Warnings about data that could not be read, in lower case without a full stop
    # Further facts (firmware, vehicle): JSON values, keys with units.
    metadata: Mapping[str, Any] = field(default_factory=dict)
    fixed_wing: bool = False  # The vehicle is a plane or a VTOL aircraft
    boot: int = 0  # Number of this boot, from 1, if the file holds several
    other_boots: tuple[FlightLog, ...] = ()  # Those beside the one with the most positions
    is_cut: bool = False  # The file ends in the middle of a record, as it does if the battery is pulled
    is_copy: bool = False  # The camera has copied its poses from the autopilot, a little late
    repeats_tags: bool = False  # The drone writes the same poses into its photos, and knows their times better
    lacks_unit: bool = False  # Its poses have an arbitrary scale and are left out; `losses` says so
    recordings: tuple[tuple[int, int], ...] = ()  # First and last log time of each video

    @property
    def boots(self) -> list[FlightLog]:
        """Each boot of the file as a log, in their order."""
        return sorted((replace(self, other_boots=()), *self.other_boots), key=lambda log: log.boot)

    @property
    def possible_losses(self) -> tuple[str, ...]:
        """The losses, and the cut. It is normal, but an incomplete copy has it too."""
        return (*self.losses, CUT) if self.is_cut else self.losses

    @property
    def name(self) -> str:
        """The location, with the boot if the file holds several."""
        return f"{self.location} (boot {self.boot})" if self.boot else self.location


# Autopilots log integers in 1e-7 deg and mm. Divide by these: multiplying by 1e-7 would round twice.
E7_PER_DEG = 1e7
MM_PER_M = 1e3
# MAVLink's GPS_FIX_TYPE, used by all autopilots: lower numbers mean no fix, or no height.
FIX_3D = 3
# Time error of exposures reported by the hot shoe, and of trigger commands, which do not include the shutter lag.
FEEDBACK_SIGMA_S, TRIGGER_SIGMA_S = 0.001, 0.05
# Only a receiver with corrections, by RTK or PPK, has a smaller sigma.
RTK_SIGMA_M = 0.2
# Sigma of a receiver's delay around the one that is assumed. Receivers are between 0 and 0.2 s late.
DELAY_SIGMA_S = 0.06
# Sigma of the constant delay between a trigger command and the exposure.
SHUTTER_LAG_SIGMA_S = 0.1
# The geoid height is between -107 and 86 m (EGM 2008); larger values are errors.
MAX_GEOID_SEPARATION_M = 120.0
# Quaternions that differ more from unit length are damaged, or mean "unknown".
_QUATERNION_NORM_TOLERANCE = 0.05
# The same for those that a program has computed and written as a pose.
NOT_UNIT = 0.01
# Larger angles are damaged.
MAX_ANGLE_DEG = 720.0
# Of messages that arrive late, those beyond this quantile of earliness have almost no delay.
EARLIEST_SHARE = 0.95
# Rotation matrices need ten times the memory of quaternions, so long streams are converted in chunks.
CHUNK_SAMPLES = 1 << 16


@dataclass(frozen=True, slots=True)
class MessageTable:
    """The messages of one stream as columns."""

    stream: str  # Message name, with the instance if there are several
    time_ns: Nanoseconds
    columns: Mapping[str, AnyArray]  # (n,) values by field name
    identity: StreamIdentity = _NO_IDENTITY

    def __len__(self) -> int:
        return len(self.time_ns)

    def column(self, *names: str) -> Floats:
        """(n,) values of the first of these fields that exists; NaN without any."""
        found = next((self.columns[name] for name in names if name in self.columns), None)
        # Damaged floats may be signalling NaNs, which cause warnings.
        with np.errstate(invalid="ignore"):
            return np.full(len(self), np.nan) if found is None else np.asarray(found, np.float64)

    def select(self, which: AnyArray) -> MessageTable:
        """Selects messages by mask or indices."""
        columns = {name: values[which] for name, values in self.columns.items()}
        return MessageTable(self.stream, self.time_ns[which], columns, self.identity)

    def sort(self, losses: list[str]) -> MessageTable:
        """Sorts the messages by time; see `time_order`."""
        index = time_order(self.time_ns)
        warn_left_out(losses, len(self) - len(index), len(self), self.stream, "have an impossible time")
        return self.select(index)


def warn_left_out(losses: list[str], bad: Bools | int, count: int, stream: str, problem: str) -> None:
    """Adds a warning about `bad` of `count` messages, given by number or mask, if there are any."""
    lost = int(np.count_nonzero(bad)) if isinstance(bad, np.ndarray) else bad
    if lost:
        losses.append(f"{lost} of {count} {stream} messages {problem} and were left out")


def after_first(good: Bools) -> Bools:
    """(n,) which messages follow the first good one; all, if there is none. Every log begins without a fix."""
    return np.arange(len(good)) >= (np.argmax(good) if len(good) else 0)


# Threads and radio links write intact messages up to seconds late. Times that differ more from those around them are
# damaged, or from another boot.
MAX_DISORDER_NS = 5 * NS_PER_S


def time_order(time_ns: Nanoseconds, *, unique: bool = False) -> Ints:
    """Indices that sort times and leave out damaged ones, (m,); `unique` also leaves out repeated times."""
    index: Ints = np.arange(len(time_ns))
    ordered = longest_ordered(time_ns)
    if len(ordered) < len(index):
        after = np.searchsorted(ordered, index)
        around = ordered[np.clip([after - 1, after], 0, len(ordered) - 1)]
        index = np.flatnonzero(np.min(np.abs(time_ns[around] - time_ns), axis=0) <= MAX_DISORDER_NS)
        index = index[np.argsort(time_ns[index], kind="stable")]
    return index[np.diff(time_ns[index], prepend=-1) > 0] if unique else index


def order_unique(time_ns: Nanoseconds, good: Bools) -> Ints:
    """Indices of the good samples in order of time, (m,), without damaged and repeated times."""
    index = np.flatnonzero(good)
    return index[time_order(time_ns[index], unique=True)]


def longest_ordered(time_ns: Nanoseconds) -> Ints:
    """Indices of the longest subsequence in which time never decreases, (k,).

    Simply dropping each time that is earlier than the one before would lose everything after one damaged time.
    Source: Fredman, "On computing the length of longest increasing subsequences" (1975): patience sorting.
    """
    if not np.any(np.diff(time_ns) < 0):
        return np.arange(len(time_ns))
    tails: list[int] = []
    ends: list[int] = []
    before = np.full(len(time_ns), -1, np.int64)
    for index, value in enumerate(time_ns.tolist()):
        place = bisect_right(tails, value)
        before[index] = ends[place - 1] if place else -1
        tails[place : place + 1], ends[place : place + 1] = [value], [index]
    chain = [ends[-1]]
    while (previous := int(before[chain[-1]])) >= 0:
        chain.append(previous)
    return np.array(chain[::-1], np.int64)


def segment_numbers(counters: AnyArray) -> Ints:
    """Segment numbers, (n,): a new segment begins wherever one of the (n,) reset counters changes."""
    return np.cumsum(np.diff(counters, prepend=counters[:1]) != 0, dtype=np.int64)


def is_valid_position(latitude_deg: Floats, longitude_deg: Floats) -> Bools:
    """Which coordinates are possible, (n,). Logs hold (0, 0) until there is a fix."""
    inside = (np.abs(latitude_deg) <= 90.0) & (np.abs(longitude_deg) <= 180.0)
    return inside & ((latitude_deg != 0.0) | (longitude_deg != 0.0))


def interpolate_finite(time_ns: Nanoseconds, values: Floats, wanted_ns: Nanoseconds, *, ends_hold: bool) -> Floats:
    """Interpolates the finite values of a stream; NaN without any, and beyond its ends unless `ends_hold`."""
    known = np.isfinite(values)
    if not known.any():
        return np.full(len(wanted_ns), np.nan)
    ends = {} if ends_hold else {"left": np.nan, "right": np.nan}
    return np.asarray(np.interp(wanted_ns, time_ns[known], values[known], **ends), np.float64)


def nearest_index(time_ns: Nanoseconds, wanted_ns: Nanoseconds, within_ns: int = np.iinfo(np.int64).max) -> Ints:
    """Index of the sample nearest to each wanted time, (m,); -1 when none is within the limit."""
    if not len(time_ns):
        return np.full(len(wanted_ns), -1, np.int64)
    after = np.clip(np.searchsorted(time_ns, wanted_ns), 0, len(time_ns) - 1)
    before = np.maximum(after - 1, 0)
    closer = np.abs(time_ns[before] - wanted_ns) <= np.abs(time_ns[after] - wanted_ns)
    index = np.where(closer, before, after)
    return np.where(np.abs(time_ns[index] - wanted_ns) <= within_ns, index, -1).astype(np.int64)


def find_receivers_in_use(fused: PositionStream, receivers: Sequence[PositionStream]) -> Ints:
    """(n,) index of the receiver that a filter follows at each sample: as logged, or else the one nearest to it."""
    logged = np.array(
        [interpolate_finite(one.time_ns, one.in_use, fused.time_ns, ends_hold=False) for one in receivers]
    )
    nearest = np.argmin([_median_distance_deg(fused, one) for one in receivers]) if len(receivers) > 1 else 0
    is_logged = np.any(logged > 0.0, axis=0)
    return np.where(is_logged, np.argmax(np.nan_to_num(logged), axis=0), nearest).astype(np.int64)


def _median_distance_deg(fused: PositionStream, fixes: PositionStream) -> float:
    north_deg = np.interp(fused.time_ns, fixes.time_ns, fixes.latitude_deg) - fused.latitude_deg
    east_deg = np.interp(fused.time_ns, fixes.time_ns, fixes.longitude_deg) - fused.longitude_deg
    return float(np.median(np.hypot(north_deg, east_deg * np.cos(np.radians(fused.latitude_deg)))))


def complete_positions(
    stream: PositionStream,
    receivers: Sequence[PositionStream] = (),
    barometer: tuple[Nanoseconds, Floats] | None = None,
) -> PositionStream:
    """Adds the heights and sigmas that the messages of a navigation filter lack.

    Each comes from the receiver that the filter follows. If that does not report the geoid, another one may.
    `barometer` is the times and heights of the barometer.
    """
    receivers = [receiver for receiver in receivers if len(receiver.time_ns)]
    in_use = find_receivers_in_use(stream, receivers) if receivers and len(stream.time_ns) else -1

    def borrow(quantity: Callable[[PositionStream], Floats]) -> Floats:
        out = np.full(len(stream.time_ns), np.nan)
        for number, receiver in enumerate(receivers):
            values = interpolate_finite(receiver.time_ns, quantity(receiver), stream.time_ns, ends_hold=True)
            out = np.where(in_use == number, values, out)
        return out

    # The receiver's own geoid height, added to a height above sea level of the same vehicle, is exact.
    geoid_m = np.full(len(stream.time_ns), np.nan)
    for number, receiver in enumerate(receivers):
        told_m = interpolate_finite(receiver.time_ns, _geoid_separation_m(receiver), stream.time_ns, ends_hold=True)
        is_followed = (in_use == number) & ~np.isnan(told_m)
        geoid_m = np.where(is_followed | np.isnan(geoid_m), told_m, geoid_m)
    added: dict[str, Any] = {
        "ellipsoidal_m": stream.amsl_m + geoid_m,
        "sigma_horizontal_m": borrow(lambda receiver: receiver.sigma_horizontal_m),
        "sigma_vertical_m": borrow(lambda receiver: receiver.sigma_vertical_m),
    }
    if barometer is not None:
        added["barometric_m"] = interpolate_finite(*barometer, stream.time_ns, ends_hold=False)
    known = {name: getattr(stream, name) for name in added}
    return replace(stream, **{name: np.where(np.isnan(known[name]), added[name], known[name]) for name in added})


def _geoid_separation_m(receiver: PositionStream) -> Floats:
    separation_m = receiver.ellipsoidal_m - receiver.amsl_m
    return np.where(np.abs(separation_m) <= MAX_GEOID_SEPARATION_M, separation_m, np.nan)


def quaternions_from_euler(yaw_rad: AnyArray, pitch_rad: AnyArray, roll_rad: AnyArray) -> Floats:
    """Unit quaternions ned_from_frd, (n, 4) w first, from yaw (clockwise), pitch (up) and roll (right side down)."""
    q_wxyz = np.empty((len(yaw_rad), 4))
    for begin in range(0, len(yaw_rad), CHUNK_SAMPLES):
        part = slice(begin, begin + CHUNK_SAMPLES)
        angles = np.stack([angle[part] for angle in (yaw_rad, pitch_rad, roll_rad)]).astype(np.float64)
        angles[~np.isfinite(angles)] = np.nan
        q_wxyz[part] = quaternion_from_rotation(ned_from_frd(*angles))
    return q_wxyz


def is_unit_quaternion(q: AnyArray) -> Bools:
    """Which rows of (n, 4) are valid quaternions, (n,)."""
    with np.errstate(over="ignore", invalid="ignore"):
        return np.asarray(np.abs(np.linalg.norm(q, axis=-1) - 1.0) <= _QUATERNION_NORM_TOLERANCE)


def normalize_quaternions(q: AnyArray) -> Floats:
    """Scales quaternions to unit length, (n, 4)."""
    q = np.asarray(q, np.float64)
    return q / np.linalg.norm(q, axis=-1, keepdims=True)


UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# September 2001. Clocks that count from their start never reach it (31 years).
EARLIEST_UTC_NS = 1_000_000_000 * NS_PER_S
# Clocks drift less during a flight. Larger differences come from damage, or from a receiver that did not know the leap
# seconds yet.
_OFFSET_TOLERANCE_NS = 2 * NS_PER_S


def unix_us(moment: datetime) -> int:
    """Microseconds since 1970."""
    return (moment - UNIX_EPOCH) // timedelta(microseconds=1)


def boot_time_base(log_ns: Nanoseconds, utc_ns: Nanoseconds, source: str, *, late: bool) -> TimeBase:
    """The time base of a log with UTC at (k,) times since boot, k > 0, without those that disagree with most others."""
    drift = _measure_gross_drift(log_ns, utc_ns - log_ns)
    offset_ns = utc_ns - log_ns - np.rint(drift * log_ns).astype(np.int64)
    # The lower median: the mean of two anchors that disagree would reject both.
    median_ns = np.sort(offset_ns)[(len(offset_ns) - 1) // 2]
    good = np.abs(offset_ns - median_ns) <= _OFFSET_TOLERANCE_NS
    order = np.argsort(log_ns[good], kind="stable")
    outliers = len(good) - int(np.count_nonzero(good))
    problem = f"{outliers} of {len(good)} {source} messages hold a wrong UTC and were left out" if outliers else ""
    if drift:
        problem = f"the autopilot's clock runs {100.0 * abs(drift):.1f} % {'slow' if drift > 0.0 else 'fast'}"
    return TimeBase("boot", log_ns[good][order], utc_ns[good][order], late, source, problem, drift)


def _measure_gross_drift(log_ns: Nanoseconds, offset_ns: Nanoseconds) -> float:
    """The median slope of the offsets, which a step does not change; 0 if it stays within the tolerance."""
    step = len(log_ns) // 8
    if not step:
        return 0.0
    spans_ns = np.maximum(log_ns[step:] - log_ns[:-step], 1)
    drift = float(np.median((offset_ns[step:] - offset_ns[:-step]) / spans_ns))
    # A receiver that repeats its UTC has a slope of -1.
    return drift if abs(drift) < 0.5 and abs(drift) * np.ptp(log_ns) > _OFFSET_TOLERANCE_NS else 0.0
