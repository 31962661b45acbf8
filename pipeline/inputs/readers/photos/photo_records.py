"""Reads the tags of a photo and checks it for problems."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any, TypeVar

import numpy as np

from epitransfer.pipeline.core.files.digests import FileVersion, digest_bytes
from epitransfer.pipeline.inputs.readers.files import (
    CONVERT_PHOTOS,
    RAW_SUFFIXES,
    is_url,
    open_source,
    printable_location,
    read_source,
    stem,
    time_in_name,
)
from epitransfer.pipeline.inputs.readers.flight_log import UNIX_EPOCH
from epitransfer.pipeline.inputs.readers.photos import dji_tags, makers
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import CameraCalibration, camera_from_tags
from epitransfer.pipeline.inputs.readers.photos.dji_tags import UnusablePhotoError
from epitransfer.pipeline.inputs.readers.photos.gyro_correction import GYRO_TAG, read_gyro_track
from epitransfer.pipeline.inputs.readers.photos.image_decoding import (
    convert_image_errors,
    decode_image,
    decode_reduced,
    has_transparent_pixels,
    image_format,
    is_decoded_upright,
    open_image,
    read_tiff_xmp,
)
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp, xmp_number
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import LoggedSigmas, pose_sigmas
from epitransfer.pipeline.inputs.readers.photos.tag_sources import collect_tags

# Larger files are not photos.
_MAX_BYTES = 512 << 20
_JPEG_END = b"\xff\xd9"
# The tags of most photos end within the head. With the tail, it tells a photo from all others.
_HEAD_BYTES = 1 << 18
_TAIL_BYTES = 1 << 12
# Largest differences between the tags of one camera: share of the focal length, px, distortion coefficients.
_SAME_FOCAL, _SAME_CENTRE_PX, _SAME_COEFFICIENT = 0.01, 0.5, 1e-4
# Seconds since 1970 with decimals, or in ms, us or ns. Smaller numbers, before 2008, are running numbers.
_UNIX_TIME = re.compile(r"(?<![0-9])(1[2-9][0-9]{8})(?:\.([0-9]{1,9})|((?:[0-9]{3}){1,3}))?(?![0-9])")
_TRANSPARENT = "transparent pixels are used like others; to leave them out, put a copy beside it as NAME_mask.png"
_UNSTEADIED = "the samples of its gyroscope cannot correct its rolling shutter: use the original file"
UNIX_NAME = "file name (Unix time)"
Found = TypeVar("Found")
_Decoder = Callable[[str, bytes], object]


@dataclass(frozen=True, slots=True)
class PhotoRecord:
    """A photo with its tags and problems."""

    location: str  # Path or URL
    frame_id: str  # File name without suffix; made unique later
    sha256: str = ""  # Empty if the file is unreadable
    width: int = 0  # As stored; 0 if unreadable
    height: int = 0
    make: str = ""
    model: str = ""
    time: datetime | None = None  # Of the exposure, UTC, by the clock of the camera
    time_source: str = ""  # Tag that the time comes from
    position: dji_tags.PhotoPosition | None = None
    attitude: dji_tags.PhotoAttitude | None = None
    absolute_m: float | None = None  # AbsoluteAltitude or EXIF altitude; see `absolute_datum`
    relative_m: float | None = None  # Above the take-off point
    ellipsoidal_m: float | None = None  # From a log
    # Camera centre in a local frame, z up; `attitude` is then relative to this frame.
    local_m: tuple[float, float, float] | None = None
    aircraft_yaw_deg: float | None = None
    velocity_m_s: tuple[float, float, float] | None = None  # East, north, up
    turn_deg_s: tuple[float, float, float] | None = None  # Rotation of the camera about east, north, up
    position_accuracy: dji_tags.PositionAccuracy = field(default_factory=dji_tags.PositionAccuracy)
    # Additional sigmas from the error of the exposure time, if the pose comes from a log.
    timing: LoggedSigmas | None = None
    camera: CameraCalibration | None = None  # At the size of the file
    image_problem: str = ""  # Why the image or its camera is unusable, and what to do; or empty
    pose_problem: str = ""  # Why the tags contain no usable pose; a log may provide one
    notes: tuple[str, ...] = ()  # Warnings about a usable photo
    absolute_datum: str = ""  # Of `absolute_m`, if its source names one
    absolute_by_gnss: bool = False  # Whether the tags say that `absolute_m` does not depend on the weather
    attitude_sigmas_deg: tuple[float, float, float] | None = None  # Yaw, pitch, roll, as the tags state them
    unsigned_deg: tuple[float, float] | None = None  # Latitude and longitude, if the hemisphere is unknown
    band: makers.Band = field(default_factory=makers.Band)
    capture_id: str = ""  # The same for all bands of an exposure; or empty
    placed_by_log: bool = False  # Whether a log gave it its pose, by name or by time
    constant_attitude: str = ""  # Why the attitude in its tags was dropped as not measured; or empty
    local_sigma_m: tuple[float, ...] | None = None  # Of `local_m`, as its log states them; NaN where it does not
    other_lenses: tuple[PhotoRecord, ...] = field(default=(), compare=False)  # Their photos of the same exposure
    orientation: int = 1  # The EXIF tag by which an editor turns the decoded pixels
    # The causes of `timing`, if its log says how large they may be: the sigmas of `LogOffsets`, in their order.
    offset_sigmas: tuple[float, ...] = ()
    serial: str = ""  # Of the camera body; or empty
    is_copy: bool = False  # Whether another photo is the same exposure; `image_problem` names it
    sortie: int | None = None  # Its number, once the sorties are known
    body: int = 0  # The same for all sorties of one camera body
    gyro_track: str | None = None  # A `GyroTrack` as JSON, if the decoded pixels are corrected by it

    @property
    def trust(self) -> dji_tags.PositionTrust:
        """The kind of source of its position."""
        if self.local_m is not None:
            return dji_tags.PositionTrust.NAMED_FILE
        return self.position.trust if self.position else dji_tags.PositionTrust.TAGS

    def with_position(self, position: dji_tags.PhotoPosition) -> PhotoRecord:
        """The photo at a position from another source."""
        return replace(self, position=position, pose_problem="" if self.attitude else self.pose_problem)

    def without_position(self) -> PhotoRecord:
        """The photo as if nothing had logged where it was taken."""
        heights: dict[str, Any] = dict.fromkeys(("absolute_m", "relative_m", "ellipsoidal_m"))
        problem = "its position is left out (ingest.use_positions)"
        return replace(self, position=None, local_m=None, unsigned_deg=None, pose_problem=problem, **heights)

    @property
    def has_plain_gnss(self) -> bool:
        """Whether its position is that of a phone or a camera: in its tags, with no barometer and no RTK."""
        is_tagged = self.position is not None and self.trust is dji_tags.PositionTrust.TAGS
        return is_tagged and self.relative_m is None and not self.position_accuracy.is_rtk

    def sigmas(self, height_datum: str) -> LoggedSigmas:
        """The sigmas of its pose, without those from timing."""
        return pose_sigmas(
            self.model, self.position_accuracy, height_datum,
            fixed_to_aircraft=self.fixed_to_aircraft, attitude_deg=self.attitude_sigmas_deg,
            is_track=bool(self.offset_sigmas),
        )  # fmt: skip

    @property
    def problem(self) -> str:
        """Why the photo is unusable without a log, and what to do; or empty."""
        return "; ".join(text for text in (self.image_problem, self.pose_problem) if text)

    @property
    def fixed_to_aircraft(self) -> bool:
        """Whether its attitude is that of a fixed wing, without a gimbal."""
        return self.attitude is not None and self.attitude.fixed_to_aircraft


def read_photo(
    location: str, calibration: CameraCalibration | None = None, decode: _Decoder | None = None
) -> PhotoRecord:
    """Reads the tags of a photo and checks that its pixels can be decoded. Problems are reported in the record.

    A `calibration` from the user replaces the tags. `decode` does that check instead and may keep the pixels; it gets
    the SHA-256 and the bytes of the file.
    """
    if (text := printable_location(location)) != location:
        return PhotoRecord(text, stem(text), image_problem="the file or folder name is not valid UTF-8: rename it")
    if location.lower().endswith(RAW_SUFFIXES):
        # A decoder would take the small preview of a DNG for the photo.
        problem = f"a raw photo ({location.rpartition('.')[2].upper()}): {CONVERT_PHOTOS}"
        return PhotoRecord(location, stem(location), image_problem=problem)
    version = FileVersion(location)
    data = read_source(location, _MAX_BYTES + 1)
    name = stem(location)
    if not data:
        return PhotoRecord(location, name, image_problem="the file is empty (0 bytes): copy it again from the card")
    if len(data) > _MAX_BYTES:
        return PhotoRecord(location, name, image_problem=f"the file has more than {_MAX_BYTES >> 20} MiB: not a photo")
    return _read_bytes(location, data, version.digest(data), calibration, decode)


def _read_bytes(
    location: str, data: bytes, digest: str, calibration: CameraCalibration | None, decode: _Decoder | None
) -> PhotoRecord:
    name = stem(location)
    try:
        width, height, packet = _read_header(data)
        if decode:
            decode(digest, data)
        else:
            decode_reduced(data, 1)
        notes = [_TRANSPARENT] if has_transparent_pixels(data) else []
    except UnusablePhotoError as error:
        return PhotoRecord(location, name, digest, image_problem=str(error))
    exif, xmp = collect_tags(data, packet, notes, location)
    orientation = _remaining_orientation(data, exif)
    base = PhotoRecord(location, name, digest, width, height, exif.make, exif.model, orientation=orientation)
    if track := read_gyro_track(data, width, height):
        base = replace(base, gyro_track=track.to_json())
    elif makers.find_sensor(exif, width, height).gyro and image_format(data) == "JPEG" and GYRO_TAG in xmp.tags:
        notes.append(_UNSTEADIED)
    return _interpret_tags(base, exif, xmp, calibration, notes)


def glance_at_photo(location: str) -> PhotoRecord:
    """As `read_photo`, but trusts the pixels of a JPEG that has its end. Ingest decodes them.

    Cards are slow, so it reads only both ends of such a file. `sha256` is then that of these.
    """
    if not is_url(location) and printable_location(location) == location:
        head, tail = _read_ends(location)
        if image_format(head) == "JPEG" and tail.endswith(_JPEG_END):
            record = _read_bytes(location, head, digest_bytes(head + tail), None, lambda *_: None)
            if record.width:
                return record
    return read_photo(location, decode=lambda _, data: data.endswith(_JPEG_END) or decode_reduced(data, 1))


def _read_ends(path: str) -> tuple[bytes, bytes]:
    with open_source(path) as file:
        head = file.read(_HEAD_BYTES)
        size = file.seek(0, os.SEEK_END)
        file.seek(max(size - _TAIL_BYTES, 0))
        return head, file.read()


def read_orientation(data: bytes) -> int:
    """The EXIF tag by which an editor turns the decoded pixels of a photo; 1 for none."""
    return _remaining_orientation(data, collect_tags(data, b"", [])[0])


def _remaining_orientation(data: bytes, exif: Exif) -> int:
    return 1 if is_decoded_upright(data) else exif.orientation


def group_notes(records: Sequence[PhotoRecord]) -> dict[str, list[PhotoRecord]]:
    """The photos with each note. Of notes that differ only in their numbers, the first stands for all."""
    first: dict[str, str] = {}
    groups: dict[str, list[PhotoRecord]] = {}
    for record in records:
        for note in record.notes:
            groups.setdefault(first.setdefault(re.sub(r"\d+", "", note), note), []).append(record)
    return groups


def unify_cameras(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Gives the photos of one physical camera its most frequent intrinsics.

    The tagged focal length may change with the focus or by rounding, and some photos may have lost it.
    """
    counts = Counter((record.make, record.model, record.camera) for record in records if record.camera)
    distinct: dict[tuple[str, str, int, int], list[CameraCalibration]] = {}
    unified = {}
    for make, model, own in sorted(counts, key=lambda key: (key[2].is_guess, -counts[key], repr(key))):
        others = distinct.setdefault((make, model, own.camera.width, own.camera.height), [])
        same = next((other for other in others if _is_same_lens(own, other)), own)
        if same is own:
            others.append(own)
        unified[make, model, own] = same
    return [replace(r, camera=unified[r.make, r.model, r.camera]) if r.camera else r for r in records]


def _is_same_lens(own: CameraCalibration, other: CameraCalibration) -> bool:
    a, b = own.camera, other.camera
    return not own.has_focal_tag or (
        (a.model, len(a.distortion)) == (b.model, len(b.distortion))
        and np.allclose((a.fx, a.fy), (b.fx, b.fy), rtol=_SAME_FOCAL)
        and np.allclose((a.cx, a.cy), (b.cx, b.cy), atol=_SAME_CENTRE_PX)
        and np.allclose(a.distortion, b.distortion, atol=_SAME_COEFFICIENT)
    )


def _interpret_tags(
    base: PhotoRecord, exif: Exif, xmp: Xmp, calibration: CameraCalibration | None, notes: list[str]
) -> PhotoRecord:
    unusable: list[str] = []
    unplaced: list[str] = []
    time, time_source = dji_tags.exposure_time(exif, xmp)
    if time is None:
        time, time_source = time_in_name(base.frame_id)
    if time is None and (stamp := _UNIX_TIME.search(base.frame_id)):
        microseconds = int(stamp[1] + (stamp[2] or stamp[3] or "").ljust(6, "0")[:6])
        time, time_source = UNIX_EPOCH + timedelta(microseconds=microseconds), UNIX_NAME
    position = _result_or_none(lambda: dji_tags.read_position(exif, xmp), unplaced)
    attitude = _result_or_none(lambda: dji_tags.read_attitude(exif, xmp), unplaced)
    camera = _result_or_none(lambda: camera_from_tags(exif, xmp, base.width, base.height, calibration), unusable)
    notes.append(dji_tags.find_pixel_edit(exif, xmp, base.width, base.height))
    notes += [found.note for found in (position, attitude, camera) if found is not None]
    if time is None and exif.invalid_capture_time:
        notes.append(f"no time: the camera clock was not set ({exif.invalid_capture_time})")
    accuracy = dji_tags.read_position_accuracy(exif, xmp)
    if position and position.trust is dji_tags.PositionTrust.CORRECTED_EXIF and accuracy.sigma_horizontal_m:
        # DJI's sigmas are those before the correction.
        up_m = accuracy.sigma_vertical_m or accuracy.sigma_up_m
        accuracy = dji_tags.PositionAccuracy(accuracy.rtk_flag, None, None, None, accuracy.sigma_horizontal_m, up_m)
    return replace(
        base,
        time=time,
        time_source=time_source,
        position=position,
        attitude=attitude,
        absolute_m=dji_tags.read_altitude(exif, xmp, position),
        absolute_datum=dji_tags.read_altitude_datum(exif, xmp),
        absolute_by_gnss=xmp.tags.get("AltitudeType", "").lower() in {"gpsfusionalt", "rtkalt"},
        attitude_sigmas_deg=dji_tags.read_attitude_sigmas(xmp),
        unsigned_deg=dji_tags.read_unsigned_position(exif, xmp),
        band=makers.find_band(exif, xmp, base.width, base.height, base.frame_id),
        serial=exif.serial or next(filter(None, map(xmp.tags.get, makers.SERIAL_TAGS)), ""),
        capture_id=next(filter(None, map(xmp.tags.get, makers.CAPTURE_TAGS)), ""),
        relative_m=xmp_number(xmp, *makers.ABOVE_TAKEOFF_TAGS),
        aircraft_yaw_deg=dji_tags.read_aircraft_yaw(exif, xmp),
        velocity_m_s=dji_tags.read_velocity(exif, xmp),
        position_accuracy=accuracy,
        camera=camera,
        image_problem="; ".join(unusable),
        pose_problem="; ".join(unplaced),
        notes=tuple(note for note in notes if note),
    )


def _result_or_none(read: Callable[[], Found], problems: list[str]) -> Found | None:
    try:
        return read()
    except UnusablePhotoError as error:
        problems.append(str(error))
        return None


def _read_header(data: bytes) -> tuple[int, int, bytes]:
    """Size, and the tag that usually holds XMP; raises UnusablePhotoError."""
    if image_format(data) == "TIFF":
        # Many types of TIFF exist. Decode it in the same way as matching does.
        height, width = decode_image(data, colour=False).shape
        return width, height, read_tiff_xmp(data)
    with convert_image_errors(), open_image(data) as image:
        (width, height), kind = image.size, image.format
        packet = image.info.get("xmp") or image.info.get("XML:com.adobe.xmp") or b""
        packet = packet.encode("utf-8", "replace") if isinstance(packet, str) else bytes(packet)
    # After an interrupted copy. Decoders show the missing part as grey.
    if kind in {"JPEG", "MPO"} and data.endswith(bytes(64)) and not data.rstrip(b"\0").endswith(b"\xff\xd9"):
        raise UnusablePhotoError("damaged or truncated (the end of the photo is missing): copy it again from the card")
    return width, height, packet
