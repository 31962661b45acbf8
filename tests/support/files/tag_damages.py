"""Copies of a flight's JPEG photos with one damage each, in EXIF, DJI's MakerNote and DJI's XMP tags alike.

The compressed pixels stay the same bytes, except for `float32`. File names give the order of the flight.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np
from PIL import Image
from PIL.ExifTags import GPS, IFD, Base
from PIL.TiffImagePlugin import IFDRational

from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo

_APP1, _START_OF_SCAN, _FILL = b"\xff\xe1", b"\xff\xda", b"\xff\xff"
_EXIF_HEADER, _XMP_HEADER = b"Exif\0\0", b"http://ns.adobe.com/xap/1.0/\0"
# Yaw of aircraft and camera in DJI's MakerNote: tag, type float, count 1; the value follows.
_NOTE_YAWS = tuple(struct.pack("<HHI", tag, 11, 1) for tag in (7, 10))
_STRIP_TURN_RAD = np.radians(30.0)
_DELAY_S = 0.4


class EditedPhoto:
    """The tags of a JPEG photo, to change and to save in a copy."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.as_float = False
        with Image.open(path) as image:
            self.size, self.tags, self.xmp = image.size, image.getexif(), image.info.get("xmp", b"").decode()
            self.exif, self.gps = self.tags.get_ifd(IFD.Exif), self.tags.get_ifd(IFD.GPSInfo)
        # The Zenmuse XT2 keeps its packet in EXIF.
        packet = self.exif.get(Base.XMLPacket, b"")
        self.xmp = self.xmp or (packet if isinstance(packet, str) else bytes(packet).decode())

    def change_xmp(self, names: str, change: Callable[[float], float]) -> None:
        """Changes the numbers whose names match a pattern; they may be attributes or elements."""
        pattern = rf"""(:(?:{names})(?:=["']|>))([-+.\d]+)"""
        self.xmp = re.sub(pattern, lambda tag: f"{tag[1]}{change(float(tag[2])):+.10f}", self.xmp)

    def remove_xmp(self, names: str) -> None:
        """Removes the tags whose names match a pattern."""
        self.xmp = re.sub(rf"""\s[\w-]+:(?:{names})=(["']).*?\1|<([\w-]+:(?:{names}))>.*?</\2>""", "", self.xmp)

    def set_position(self, latitude: float, longitude: float) -> None:
        """Sets both in EXIF and XMP, in degrees."""
        for degrees, names, tag, sign_tag, signs in (
            (latitude, "(?:Gps)?Latitude", GPS.GPSLatitude, GPS.GPSLatitudeRef, "NS"),
            (longitude, "(?:Gps)?Longt?itude", GPS.GPSLongitude, GPS.GPSLongitudeRef, "EW"),
        ):
            self.change_xmp(names, lambda _, degrees=degrees: degrees)
            minutes, microseconds = divmod(round(abs(degrees) * 3600e6), 60_000_000)
            self.gps[tag] = (*map(IFDRational, divmod(minutes, 60)), IFDRational(microseconds, 1_000_000))
            self.gps[sign_tag] = signs[int(degrees < 0.0)]

    def remove_pose(self) -> None:
        """Removes all that says where the camera is, how it is turned or moves, and what a range finder measured."""
        self.tags.pop(IFD.GPSInfo, None)
        self.exif.pop(Base.MakerNote, None)
        self.remove_xmp(
            r"\w*(?i:gps|rtk|lrf|latitude|longt?itude|altitude|yaw|pitch|roll|heading|course|speed)\w*|Height"
        )

    def save(self, folder: Path) -> None:
        """Writes the copy."""
        if self.as_float:
            self._save_tiff(folder / f"{self.path.stem}.tif")
            return
        data = self.path.read_bytes()
        if Base.XMLPacket in self.exif:
            self.exif[Base.XMLPacket] = self.xmp.encode()
        segments, start = [data[:2]], 2
        while (marker := data[start : start + 2]) not in {_START_OF_SCAN, _FILL}:
            end = start + 2 + int.from_bytes(data[start + 2 : start + 4])
            content = data[start + 4 : end]
            if marker == _APP1 and content.startswith(_EXIF_HEADER):
                content = self.tags.tobytes()
            elif marker == _APP1 and content.startswith(_XMP_HEADER):
                content = _XMP_HEADER + self.xmp.encode()
            segments.append(marker + (len(content) + 2).to_bytes(2) + content)
            start = end
        (folder / self.path.name).write_bytes(b"".join([*segments, data[start:]]))

    def _save_tiff(self, path: Path) -> None:
        with Image.open(self.path) as image:
            celsius = np.asarray(image.convert("F")) / np.float32(10.0) - np.float32(5.0)
        tags = {tag: self.tags[tag] for tag in (Base.Make, Base.Model, Base.DateTime) if tag in self.tags}
        exif = {tag: value for tag, value in self.exif.items() if tag != IFD.Interop}
        tags |= {IFD.Exif: exif, IFD.GPSInfo: self.gps, Base.XMLPacket: self.xmp.encode()}
        Image.fromarray(celsius).save(path, tiffinfo={tag: value for tag, value in tags.items() if value})


def turn_yaw(photos: Sequence[EditedPhoto], by_deg: float = 53.0) -> None:
    """Turns the yaw of camera and aircraft, as a wrong compass does."""

    def turn(yaw_deg: float) -> float:
        return (yaw_deg + by_deg + 180.0) % 360.0 - 180.0

    for photo in photos:
        photo.change_xmp("(?:Gimbal|Flight)YawDegree", turn)
        for entry in _NOTE_YAWS:
            before, found, after = photo.exif.get(Base.MakerNote, b"").partition(entry)
            if found:
                value = struct.pack("<f", turn(*struct.unpack_from("<f", after)))
                photo.exif[Base.MakerNote] = before + entry + value + after[4:]


def _read_track(photos: Sequence[EditedPhoto]) -> tuple[Floats, Floats]:
    """Seconds since the first photo (n,), and latitude and longitude (n, 2)."""
    records = [read_photo(str(photo.path)) for photo in photos]
    if missing := [record.location for record in records if record.time is None or record.position is None]:
        raise ValueError(f"{missing[0]} has no time or no position")
    time_s = np.array([(record.time - records[0].time).total_seconds() for record in records])
    return time_s, np.array([(record.position.latitude_deg, record.position.longitude_deg) for record in records])


def _find_strips(position_deg: Floats) -> list[slice]:
    """Runs of photos along one course; a photo at a turn is in both of its strips."""
    north, east = np.diff(position_deg, axis=0).T
    steps = north + 1j * east * np.cos(np.radians(position_deg[0, 0]))
    strips, first = [], 0
    for index, step in enumerate(steps):
        if abs(np.angle(step * steps[first:index].sum().conjugate())) > _STRIP_TURN_RAD and index > first:
            strips.append(slice(first, index + 1))
            first = index
    return [*strips, slice(first, len(position_deg))]


def turn_strip(photos: Sequence[EditedPhoto]) -> None:
    """Turns the yaw of the longest strip by 20 deg; of its first half if the flight has no other."""
    strip = max((photos[strip] for strip in _find_strips(_read_track(photos)[1])), key=len)
    turn_yaw(strip if len(strip) < len(photos) else strip[: len(strip) // 2], 20.0)


def remove_half_of_attitudes(photos: Sequence[EditedPhoto]) -> None:
    """Removes the attitudes of camera and aircraft from every second photo."""
    for photo in photos[1::2]:
        photo.remove_xmp("(?:Gimbal|Flight)(?:Yaw|Pitch|Roll)Degree")
        photo.exif.pop(Base.MakerNote, None)


def delay_positions(photos: Sequence[EditedPhoto]) -> None:
    """Gives each photo the latitude and longitude of 0.4 s before its exposure."""
    time_s, position_deg = _read_track(photos)
    velocity = np.zeros_like(position_deg)
    # The mean velocity of a strip, since times are often whole seconds. At a turn the longer strip decides.
    for strip in sorted(_find_strips(position_deg), key=lambda strip: strip.stop - strip.start):
        velocity[strip] = (position_deg[strip][-1] - position_deg[strip][0]) / (np.ptp(time_s[strip]) or 1.0)
    for photo, (latitude, longitude) in zip(photos, position_deg - _DELAY_S * velocity, strict=True):
        photo.set_position(latitude, longitude)


def zero_one_altitude(photos: Sequence[EditedPhoto]) -> None:
    """Sets all altitudes of the middle photo to 0."""
    photo = photos[len(photos) // 2]
    photo.change_xmp("(?:Absolute|Relative)Altitude", lambda _: 0.0)
    photo.gps[GPS.GPSAltitude] = IFDRational(0)


def remove_focal_length(photos: Sequence[EditedPhoto]) -> None:
    """Removes every tag that holds a focal length."""
    for photo in photos:
        photo.remove_xmp(r"DewarpData|\w*FocalLength\w*")
        for tag in (Base.FocalLength, Base.FocalLengthIn35mmFilm, Base.LensSpecification):
            photo.exif.pop(tag, None)


def swap_sizes(photos: Sequence[EditedPhoto]) -> None:
    """Swaps width and height in EXIF."""
    for photo in photos:
        photo.exif[Base.ExifImageHeight], photo.exif[Base.ExifImageWidth] = photo.size


def convert_to_float(photos: Sequence[EditedPhoto]) -> None:
    """Stores the brightness as temperatures from -5 to 20.5 in a float32 TIFF, with the same tags."""
    for photo in photos:
        photo.as_float = True


DAMAGES: dict[str, Callable[[Sequence[EditedPhoto]], None]] = {
    "yaw": turn_yaw,
    "strip_yaw": turn_strip,
    "half_attitudes": remove_half_of_attitudes,
    "late_positions": delay_positions,
    "zero_altitude": zero_one_altitude,
    "no_focal_length": remove_focal_length,
    "swapped_sizes": swap_sizes,
    "float32": convert_to_float,
}


def write_damaged(photos: Path, out: Path, damage: str) -> Path:
    """Copies the photos into the folder `out` with one of DAMAGES; ValueError if they lack the tags for it."""
    edited = [EditedPhoto(path) for path in sorted(photos.iterdir()) if path.suffix.lower() in (".jpg", ".jpeg")]
    if len(edited) < 2:
        raise ValueError(f"{photos} has fewer than two JPEG photos")

    def state() -> list[tuple[bytes, str, bool]]:
        return [(photo.tags.tobytes(), photo.xmp, photo.as_float) for photo in edited]

    clean = state()
    DAMAGES[damage](edited)
    if state() == clean:
        raise ValueError(f"the photos in {photos} have no tag that {damage} changes")
    out.mkdir(parents=True, exist_ok=True)
    for photo in edited:
        photo.save(out)
    return out
