"""Reads the flight records of DJI's apps (DJIFlightRecord_*.txt): positions, attitudes, gimbal angles and photos.

DJI does not document them. Source: dji-log-parser (docs.rs/dji-log-parser), modules `layout`, `record` and `decoder`.

A record has ten frames a second. Its height of the home point depends on the weather, and is not used. Messages have
no checksum, so a small error in a value is not noticed.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import count
from typing import Any

import numpy as np
from scipy.ndimage import median_filter

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.text_encodings import find_encoding, is_wide
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.limits import DJI_BYTES, DJI_MESSAGES, check_limit
from epitransfer.pipeline.inputs.readers.files import read_source
from epitransfer.pipeline.inputs.readers.flight_log import (
    NS_PER_S,
    ExposureStream,
    FlightLog,
    MessageTable,
    TimeBase,
    warn_left_out,
)
from epitransfer.pipeline.inputs.readers.logs.dji_csv import read_attitudes, read_photos, read_positions
from epitransfer.pipeline.inputs.readers.logs.dji_signals import align_gimbal, find_recordings

_HEADER = struct.Struct("<QHB")  # Offset and length of a summary, version
_SCRAMBLED_SINCE, _ENCRYPTED_SINCE, _NEWEST = 7, 13, 14
_END = 0xFF
# Thumbnails stand between the messages, after the number 12345.
_THUMBNAILS, _JPEG_START, _JPEG_END = b"90\0\0", b"\xff\xd8\xff", b"\xff\xd9"
# Any byte may be an end mark by chance, so reading resumes only at this many messages in a row.
_RESUME_MESSAGES = 3

_OSD, _GIMBAL, _APP, _CAMERA = 1, 3, 5, 25
# The beginning of each message that is read. Angles are in 0.1 deg, the height in 0.1 m, the timer in 0.1 s.
_LAYOUTS: dict[int, np.dtype[Any]] = {
    _OSD: np.dtype([
        ("longitude_rad", "<f8"), ("latitude_rad", "<f8"), ("height", "<i2"), ("velocity", "V6"), ("pitch", "<i2"),
        ("roll", "<i2"), ("yaw", "<i2"), ("mode", "V3"), ("sensors", "u1"), ("status", "V8"), ("timer", "<u2"),
    ]),
    _GIMBAL: np.dtype([("pitch", "<i2"), ("roll", "<i2"), ("yaw", "<i2")]),
    _APP: np.dtype([("shutter", "u1"), ("motion", "V9"), ("unix_ms", "<i8")]),
    _CAMERA: np.dtype([("state", "u1")]),
}  # fmt: skip
_USES_GNSS, _TAKES_PHOTO = 0x80, 0x38
# In the two highest bits of the camera's state; 1 and 3 are the start and the end.
_RECORDING = 2
_UNIX_S = (1.3e9, 4.1e9)  # 2011 to 2099
# The delay of the radio link is averaged over five seconds. If it then changes by more, the timer has jumped.
_CLOCK_FRAMES, _USUAL_DELAY_S = 51, 0.5
# A timer that is further from the app's clock is damaged. Messages have no checksum.
_MOST_DELAY_S = 2.0
# No flight leads further from its middle.
_FARTHEST_DEG = 1.0
_CONVERT_HINT = "copy it again from the phone or controller, or convert it to CSV at airdata.com"


def is_format(head: bytes, name: str) -> bool:
    """Whether this is a flight record: of the app (.txt with a binary header), or of the aircraft (.DAT)."""
    is_binary = b"\0" in head[:100] and not is_wide(find_encoding(head)) and not re.match(rb"[^\0]{12}", head)
    return _is_aircraft_record(head, name) or (name.lower().endswith(".txt") and is_binary)


def _is_aircraft_record(head: bytes, name: str) -> bool:
    """Whether this is a .DAT file, by the marks that DatCon looks for; packed ones have only their name."""
    has_mark = head[16:21] == b"BUILD" or head.startswith(b"LOGH")
    has_name = re.search(r"(?i)(FLY\d+|DJI_ASSISTANT_EXPORT_FILE)[^/\\]*\.DAT$", name) is not None
    return bool(head) and ((has_mark and b"\0" in head) or has_name)


def fetch_keys(location: str) -> str:
    """Gets the keys of an encrypted record from DJI's server, unless they are here; returns what was done."""
    data, version = _load(location)
    if version < _ENCRYPTED_SINCE:
        return f"log version {version} needs no keys"
    from epitransfer.pipeline.inputs.readers.logs import dji_keys  # noqa: PLC0415 - needs an extra

    split = partial(_split_messages, data, width=2, location=location, losses=[])
    return f"keys in {dji_keys.fetch_keys(data, location, split)}"


def read(location: str) -> FlightLog:
    """Reads a record, without the network; times count from its first frame."""
    data, version = _load(location)
    losses: list[str] = []
    if version >= _ENCRYPTED_SINCE:
        from epitransfer.pipeline.inputs.readers.logs import dji_keys  # noqa: PLC0415 - needs an extra

        split = partial(_split_messages, data, width=2, location=location, losses=losses)
        messages = dji_keys.decrypt(data, split, _LAYOUTS, location, losses)
    else:
        summary_at = _HEADER.unpack_from(data)[0]
        # The summary comes first in version 12, and last in earlier ones. An app that crashes writes none.
        begin = 536 if version == 12 else 100 if version >= 6 else 12
        end = summary_at if version < 12 and summary_at > begin else len(data)
        if end > len(data):
            losses.append(f"the file is cut off: {end - len(data):,} bytes are missing")
        messages = _split_messages(data[:end], begin, 1, location, losses)
        if version >= _SCRAMBLED_SINCE:
            messages = ((kind, _unscramble(kind, body)) for kind, body in messages if kind in _LAYOUTS)
    found = _collect(messages)
    table, start_ns = _frame_table(found, location, version, losses)
    if without := np.count_nonzero(table.column("uses_gnss") == 0.0):
        losses.append(f"the aircraft did not use GNSS in {without} of {len(table)} frames; these may be metres off")
    photos, flags = _photos(found[_CAMERA], table)
    facts: dict[str, Any] = {"log_version": version}
    table = align_gimbal(table, facts)
    return FlightLog(
        location, "DJI flight record",
        {"frames": len(table), "photo flags": flags, "photos": max((len(one.time_ns) for one in photos), default=0)},
        TimeBase("boot", table.time_ns, table.time_ns + start_ns, late=True, source="clock of the app"),
        positions=read_positions(table, losses),
        attitudes=tuple(read_attitudes(table, ("OSD", "GIMBAL"), np.zeros(len(table), np.int64))),
        exposures=photos, losses=tuple(losses), metadata=facts,
        repeats_tags=True, recordings=_recordings(found[_CAMERA], table),
    )  # fmt: skip


def _load(location: str) -> tuple[bytes, int]:
    """The bytes and the version of a record of the app."""
    data = read_source(location, DJI_BYTES.most + 1)
    if _is_aircraft_record(data[:256], location):
        raise InputError(
            "E-DJI-05", "DJI's .DAT flight records cannot be read; newer drones encrypt them", where=location,
            found="a flight record of a DJI aircraft", expected="the flight record of the app",
            hint="DJI's photos hold their own poses, so leave out this file; or use the .txt file of this flight "
            "(folder FlightRecord of the phone or controller)",
        )  # fmt: skip
    check_limit(DJI_BYTES, len(data), location)
    version = _HEADER.unpack_from(data)[2] if len(data) >= _HEADER.size else 0
    if not 0 < version <= _NEWEST or b"\0" not in data[:8]:
        raise InputError(
            "E-DJI-06", "not a DJI flight record of a known version", where=location,
            found=f"begins with {data[:12]!r}", expected=f"log version 1 to {_NEWEST} in the eleventh byte",
            hint=_CONVERT_HINT,
        )  # fmt: skip
    return data, version


def _split_messages(data: bytes, at: int, width: int, location: str, losses: list[str]) -> Iterator[tuple[int, bytes]]:
    """The kind and body of each message. It has a kind, a length of `width` bytes, the body and an end mark."""
    head = 1 + width
    skipped, needed = 0, 1
    for tries in count(1):
        if at >= len(data):
            break
        check_limit(DJI_MESSAGES, tries, location)
        if data.startswith(_THUMBNAILS, at):
            at, needed = at + len(_THUMBNAILS), 1
        elif data.startswith(_JPEG_START, at):
            at, needed = data.find(_JPEG_END, at) % (len(data) + 1) + len(_JPEG_END), 1
        elif _are_whole(data, at, head, needed):
            end = at + head + int.from_bytes(data[at + 1 : at + head], "little")
            yield data[at], data[at + head : end]
            at, needed = end + 1, 1
        else:
            after = data.find(_END, at) + 1 or len(data)
            at, needed, skipped = after, _RESUME_MESSAGES, skipped + after - at
    if skipped:
        losses.append(f"{skipped:,} bytes are damaged and were left out")


def _are_whole(data: bytes, at: int, head: int, messages: int) -> bool:
    """Whether so many messages begin here, or fewer up to the end of the file."""
    for _ in range(messages):
        length = int.from_bytes(data[at + 1 : at + head], "little")
        at += head + length + 1
        if at > len(data) or data[at - 1] != _END or (messages > 1 and length < 3):
            return False
        if at == len(data):
            break
    return True


def _unscramble(kind: int, body: bytes) -> bytes:
    """The first byte selects a mask of eight bytes for the others."""
    if not body:
        return body
    size = len(body) - 1
    mask = (_mask(kind, body[0]) * (size // 8 + 1))[:size]
    return (int.from_bytes(body[1:]) ^ int.from_bytes(mask)).to_bytes(size)


@cache
def _mask(kind: int, first: int) -> bytes:
    """The CRC-64 (Jones) of a multiple of the first byte."""
    crc = (first + kind) % 256 ^ (0x123456789ABCDEF0 * first) % 2**64
    for _ in range(64):
        crc = crc >> 1 ^ 0x95AC9329AC4BC9B5 * (crc & 1)
    return crc.to_bytes(8, "little")


@dataclass(frozen=True, slots=True)
class _Messages:
    """The messages of one kind. A frame is an OSD message and all that follow before the next."""

    frame: Ints
    values: AnyArray

    def latest(self, values: AnyArray, frames: int) -> Floats:
        """For each frame, the value of the last message up to its end; NaN before the first."""
        return np.append(np.nan, values)[np.searchsorted(self.frame, np.arange(frames), side="right")]


def _collect(messages: Iterable[tuple[int, bytes]]) -> dict[int, _Messages]:
    frames: dict[int, list[int]] = {kind: [] for kind in _LAYOUTS}
    bodies = {kind: bytearray() for kind in _LAYOUTS}
    for kind, body in messages:
        if kind in _LAYOUTS and len(body) >= (size := _LAYOUTS[kind].itemsize):
            frames[kind].append(len(frames[_OSD]) - (kind != _OSD))
            bodies[kind] += body[:size]
    return {k: _Messages(np.array(frames[k], np.int64), np.frombuffer(bodies[k], _LAYOUTS[k])) for k in _LAYOUTS}


def _frame_table(
    found: dict[int, _Messages], location: str, version: int, losses: list[str]
) -> tuple[MessageTable, int]:
    """The frames with the columns of `dji_csv`, and the UTC of their time 0."""
    # The last frame is not complete: the record ends with its OSD message.
    osd, gimbal, app = found[_OSD].values[:-1], found[_GIMBAL], found[_APP]
    unix_s = _unix_times(osd["timer"] / 10.0, app)
    if not (timed := np.isfinite(unix_s)).any():
        raise InputError(
            "E-DJI-07", "the DJI flight record has no frames", where=location, hint=_CONVERT_HINT,
            found=f"log version {version}, {len(osd)} positions, none with a time", expected="ten frames per second",
        )  # fmt: skip
    with np.errstate(all="ignore"):
        place = np.degrees([osd["latitude_rad"], osd["longitude_rad"]])
        place[:, _is_stray(place)] = np.nan
    # The height of the home point is a pressure altitude, which changes with the weather; it is not read.
    columns = {
        "frame": np.arange(len(osd)), "latitude": place[0], "longitude": place[1], "above_home": osd["height"] / 10.0,
        "uses_gnss": osd["sensors"] & _USES_GNSS,
        "photo": np.isin(np.arange(len(osd)), app.frame[app.values["shutter"] == 1]),
    }  # fmt: skip
    for axis in ("yaw", "pitch", "roll"):
        columns[f"vehicle_{axis}"] = osd[axis] / 10.0
        columns[f"gimbal_{axis}"] = gimbal.latest(gimbal.values[axis] / 10.0, len(osd))
    warn_left_out(losses, ~timed, len(osd), "OSD", "have no time")
    start_s = float(unix_s[timed][0])
    time_ns = np.rint(np.nan_to_num(unix_s - start_s) * 1e4).astype(np.int64) * (NS_PER_S // 10_000)
    return MessageTable("OSD", time_ns, columns).select(timed).sort(losses), round(start_s * 1e6) * 1_000


def _unix_times(timer_s: Floats, app: _Messages) -> Floats:
    """The time of each frame, or NaN.

    The aircraft's timer is even, but it can stop or start again. The app's clock has the date, but a varying delay.
    """
    stamp_s = app.values["unix_ms"] / 1e3
    good = (stamp_s > _UNIX_S[0]) & (stamp_s < _UNIX_S[1]) & (app.frame >= 0) & (app.frame < len(timer_s))
    frames, first = np.unique(app.frame[good], return_index=True)
    if not len(frames):
        return np.full(len(timer_s), np.nan)
    stamp_s = stamp_s[good][first]
    offset_s = median_filter(stamp_s - timer_s[frames], _CLOCK_FRAMES, mode="nearest")
    usual_s = np.median(offset_s)
    offset_s[np.abs(offset_s - usual_s) < _USUAL_DELAY_S] = usual_s
    every = np.arange(len(timer_s))
    unix_s = timer_s + offset_s[np.minimum(np.searchsorted(frames, every), len(frames) - 1)]
    return np.where(np.abs(unix_s - np.interp(every, frames, stamp_s)) <= _MOST_DELAY_S, unix_s, np.nan)


def _is_stray(place_deg: Floats) -> Bools:
    """Which of (2, n) latitudes and longitudes are far from most others."""
    fixed = np.isfinite(place_deg).all(axis=0) & place_deg.any(axis=0)
    if not fixed.any():
        return np.ones(place_deg.shape[1], bool)
    middle = np.quantile(place_deg[:, fixed], 0.5, axis=1, keepdims=True, method="lower")
    return np.asarray(~(np.abs((place_deg - middle + 180.0) % 360.0 - 180.0) <= _FARTHEST_DEG).all(axis=0))


def _recordings(camera: _Messages, table: MessageTable) -> tuple[tuple[int, int], ...]:
    _, rows, sent = np.intersect1d(table.columns["frame"], camera.frame, return_indices=True)
    is_recording = camera.values["state"][sent] >> 6 == _RECORDING
    return find_recordings(MessageTable("CAMERA", table.time_ns[rows], {"video": is_recording}))


def _photos(camera: _Messages, table: MessageTable) -> tuple[tuple[ExposureStream, ...], int]:
    """The exposures, and how many messages of the camera say that it takes a photo.

    The camera's flag may miss a photo or last for two, and the app's shutter may not know those of a timer.
    """
    _, rows, sent = np.intersect1d(table.columns["frame"], camera.frame, return_indices=True)
    flag = camera.values["state"][sent] & _TAKES_PHOTO != 0
    shutter = tuple(replace(stream, stream="shutter") for stream in read_photos(table))
    if not flag.any():
        return shutter, 0
    states = MessageTable("CAMERA", table.time_ns[rows], {"photo": flag})
    # The camera reports once a second, so a photo is half of that older than its flag.
    delay_ns = int(np.median(np.diff(states.time_ns))) // 2 if len(states) > 1 else 0
    return (*read_photos(replace(states, time_ns=states.time_ns - delay_ns)), *shutter), int(flag.sum())
