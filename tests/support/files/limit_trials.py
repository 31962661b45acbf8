"""Inputs of any size, for each limit of the readers."""

from __future__ import annotations

import gzip
import json
import os
import struct
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
from mcap.writer import Writer
from PIL import Image

from epitransfer.pipeline.core import limits
from epitransfer.pipeline.inputs.readers.archives import unpack
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.photos.camera_intrinsics import read_calibration
from epitransfer.pipeline.inputs.readers.photos.mrk import read_marks
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from epitransfer.pipeline.inputs.readers.photos.photo_tags import read_xmp
from epitransfer.pipeline.inputs.readers.photos.thermal_images import read_thermal_image
from epitransfer.pipeline.inputs.readers.text.control_points import load_control_points
from epitransfer.pipeline.inputs.readers.text.outlines import read_lines, read_outlines
from epitransfer.stages.engine.config import load_workflow
from epitransfer.stages.engine.registry import CONFIG_MODELS
from tests.support.files import dji_records
from tests.support.files.thermal_files import flir_jpeg

_CAMERA = "image_width: 640\nimage_height: 480\ncamera_matrix: [500, 0, 320, 0, 500, 240, 0, 0, 1]\n"
_MARK = (
    "{0}\t{0}.171384\t[2074]\t-46,N\t-5,E\t92,V\t19.33926260,Lat\t-97.68412780,Lon\t2486.339,Ellh\t"
    "0.010000, 0.020000, 0.030000\t50,Q\n"
)
_Write = Callable[[Path, int], object]


@dataclass(frozen=True, slots=True)
class LimitTrial:
    """One limit, and how to write and read an input of a given size."""

    name: str
    suffix: str
    usual: int
    limit: limits.Limit
    write: _Write
    read: Callable[[str], object]
    per_item: int = 1  # Units of the limit in one item, such as the lines of a subtitle


def _lines(head: str, row: str) -> _Write:
    def write(path: Path, count: int) -> None:
        with path.open("w", encoding="utf-8") as stream:
            stream.write(head)
            stream.writelines(map(row.format, range(1, count + 1)))

    return write


def _text(make: Callable[[int], str]) -> _Write:
    return lambda path, count: path.write_text(make(count), encoding="utf-8")


def _padded(text: str, filler: str = "#") -> _Write:
    """Writes a number of bytes: a small input, and comments."""

    def write(path: Path, size: int) -> None:
        _lines(text, filler * 999 + "\n")(path, size // 1000 + 1)
        os.truncate(path, size)

    return write


def _subtitle(k: int) -> str:
    start = f"{k // 90_000:02}:{k // 1500 % 60:02}:{k // 25 % 60:02},{k % 25 * 40:03}"
    return f"{k}\n{start} --> {start}\nFrameCnt: {k}\n[iso: 100]\n[latitude: 47.{k:07}] [longitude: 8.5]\n\n"


def _outlines(count: int = 1, corners: int = 8, depth: int = 0) -> str:
    turn = np.linspace(0.0, 2.0 * np.pi, corners, endpoint=False)
    ring = (np.stack([np.cos(turn), np.sin(turn)], axis=1) * 1e-3 + (8.0, 47.0)).tolist()
    feature = {"type": "Feature", "properties": {}, "geometry": {"type": "Polygon", "coordinates": [ring + ring[:1]]}}
    return f'{{"type": "FeatureCollection", "a": {_nested(depth - 1)}, "features": {json.dumps([feature] * count)}}}'


def _nested(depth: int) -> str:
    return "[" * depth + "1" + "]" * depth


def _write_ulog(path: Path, fields: int) -> None:
    """Topics of 1,000 fields, and one attitude."""
    messages = [(b"F", b"vehicle_attitude:uint64_t timestamp;float[4] q;")]
    topics = range(1, fields // 1000 + 1)
    messages += [(b"F", b"t%d:uint8_t[1000] x;" % k) for k in topics]
    messages += [(b"A", struct.pack("<BH", 0, k) + b"t%d" % k) for k in topics]
    messages += [(b"A", b"\0\0\0vehicle_attitude"), (b"D", struct.pack("<HQ4f", 0, 10**6, 1, 0, 0, 0))]
    records = (struct.pack("<Hc", len(body), kind) + body for kind, body in messages)
    path.write_bytes(b"ULog\x01\x12\x35\x01" + bytes(8) + b"".join(records))


def _write_dji_record(path: Path, messages: int) -> None:
    path.write_bytes(dji_records.record(dji_records.flight(min(messages, 180_000) * 10 // 31), 12))
    with path.open("ab") as stream:
        stream.write((b"\x10\x20" + bytes(32) + b"\xff") * (messages - 180_000))


def _write_dji_bytes(path: Path, size: int) -> None:
    """A short flight, and a large thumbnail."""
    path.write_bytes(dji_records.record(dji_records.flight(), 12) + b"\xff\xd8\xff")
    os.truncate(path, size)


def _write_bag(path: Path, size: int) -> None:
    """One position whose chunk has about this size."""
    with path.open("wb") as stream:
        writer = Writer(stream)
        writer.start()
        channel = writer.register_channel(
            "/fix", "json", writer.register_schema("foxglove.LocationFix", "jsonschema", b"{}")
        )
        fix = {"latitude": 47, "longitude": 8, "altitude": 1, "frame_id": "", "timestamp": {"sec": 1, "nsec": 0}}
        fix |= {"position_covariance_type": 0, "position_covariance": [0] * 9}
        writer.add_message(channel, 1, json.dumps(fix).encode().ljust(size - 1000), 1)
        writer.finish()  # type: ignore[no-untyped-call]


def _write_photo_pixels(path: Path, pixels: int) -> None:
    Image.linear_gradient("L").resize((10_000, pixels // 10_000), Image.Resampling.NEAREST).save(path)


def _write_photo_bytes(path: Path, size: int) -> None:
    Image.linear_gradient("L").save(path)
    os.truncate(path, size)


def _read_photo(location: str) -> None:
    if not (record := read_photo(location)).width:
        raise ValueError(record.image_problem)


def _read_bag(location: str) -> None:
    if losses := read_log(location).losses:
        raise ValueError(losses[0])


def _read_workflow(location: str) -> object:
    return load_workflow(Path(location), CONFIG_MODELS)


def _write_thermal(path: Path, rows: int, records: int) -> None:
    path.write_bytes(flir_jpeg(np.full((rows, 1000), 3000), records=records))


def _read_thermal(location: str) -> object:
    return read_thermal_image(Path(location).read_bytes(), location)


def _read_outlines(location: str) -> object:
    return read_outlines(Path(location))


def _read_overlay(location: str) -> object:
    return read_lines(Path(location))


def _other(most: int, words: str) -> limits.Limit:
    """A limit that its reader checks itself, with words of its message."""
    return limits.Limit(most, words, "")


_POSE, _POINT = "{}.25 1.3405 0.6266 1.6575 0.5 0.5 -0.5 0.5\n", "7{0:06}e-1 4153830.7 154.9 91.2 794.0 a.jpg P{0}\n"


def _write_packed_zeros(path: Path, count: int) -> None:
    """Gzip reads its members one after the other."""
    n_blocks, rest = divmod(count, 1 << 24)
    path.write_bytes(gzip.compress(bytes(1 << 24)) * n_blocks + gzip.compress(bytes(rest)))


def _unpack(name: str) -> object:
    with TemporaryDirectory(dir=Path(name).parent) as cache:
        return unpack(Path(name), Path(cache))


TRIALS = (
    LimitTrial("unpacked bytes", ".gz", 200 << 20, limits.UNPACKED_BYTES, _write_packed_zeros, _unpack),
    LimitTrial("trajectory rows", ".tum", 36_000, limits.TABLE_ROWS, _lines("", _POSE), read_log),
    LimitTrial("geo.txt rows", ".txt", 2_000, limits.TABLE_ROWS,
        _lines("EPSG:32617\n", "{0}.jpg 738676.{0} 4153766.3 150.1 130 2 3\n"), read_log),
    LimitTrial("RTKLIB rows", ".pos", 18_000, limits.TABLE_ROWS,
        _lines("% GPST latitude(deg) longitude(deg) height(m) Q\n", "2316 {}e-1 47.1 8.5 400.1 1\n"), read_log),
    LimitTrial("AirData rows", ".csv", 18_000, limits.TABLE_ROWS,
        _lines("time(millisecond),latitude,longitude" + ",a" * 45 + "\n", "{}00,47.1,8.5" + ",1" * 45 + "\n"),
        read_log),
    LimitTrial("subtitles", ".srt", 18_000, limits.TABLE_ROWS,
        _text(lambda n: "".join(map(_subtitle, range(n)))), read_log, 6),
    LimitTrial("text log bytes", ".tum", 5 << 20, limits.TABLE_BYTES, _padded(_POSE.format(1)), read_log),
    LimitTrial("table columns", ".csv", 50, limits.TABLE_COLUMNS,
        _text(lambda n: f"image,lat,lon{',a' * (n - 3)}\na,47,8{',1' * (n - 3)}\n"), read_log),
    LimitTrial("control marks", ".txt", 500, limits.CONTROL_MARKS, _lines("EPSG:32617\n", _POINT), load_control_points),
    LimitTrial("control bytes", ".txt", 50_000, limits.CONTROL_BYTES,
        _padded("EPSG:32617\n" + _POINT.format(1)), load_control_points),
    LimitTrial(".MRK rows", ".MRK", 1_000, limits.MRK_BYTES, _lines("", _MARK),
        lambda name: read_marks(Path(name).read_bytes(), name), len(_MARK.format(100_000))),
    LimitTrial("workflow photo names", ".toml", 2_000, limits.WORKFLOW_BYTES,
        _text(lambda n: "[ingest]\nphotos = [" + "".join(f'"{k:025}.jpg",' for k in range(n - 1)) + "]"),
        _read_workflow, 32),
    LimitTrial("workflow nesting", ".toml", 2, limits.NESTING,
        _text(lambda n: f"[pair]\nbaseline_m = {_nested(n)}"), _read_workflow),
    LimitTrial("calibration bytes", ".yaml", 1_000, limits.CALIBRATION_BYTES, _padded(_CAMERA), read_calibration),
    LimitTrial("calibration values", ".yaml", 2_000, _other(100_000, "values"),
        _text(lambda n: f"{_CAMERA}corners: {[1] * (n - 20)}"), read_calibration),
    LimitTrial("calibration nesting", ".yaml", 3, limits.NESTING,
        _text(lambda n: f"{_CAMERA}corners: {_nested(n - 1)}"), read_calibration),
    LimitTrial("outlines", ".geojson", 50, limits.OUTLINES, _text(_outlines), _read_outlines),
    LimitTrial("overlay objects", ".geojson", 2_000, limits.OVERLAY_OBJECTS, _text(_outlines), _read_overlay),
    LimitTrial("outline corners", ".geojson", 200, limits.OUTLINE_CORNERS, _text(partial(_outlines, 1)),
        _read_outlines),
    LimitTrial("outline bytes", ".geojson", 100_000, limits.OUTLINE_BYTES, _padded(_outlines(), " "), _read_outlines),
    LimitTrial("outline nesting", ".geojson", 3, limits.NESTING, _text(partial(_outlines, 1, 8)), _read_outlines),
    LimitTrial("ULog fields", ".ulg", 5_000, limits.ULOG_FIELDS, _write_ulog, read_log),
    LimitTrial("DJI record messages", ".txt", 50_000, limits.DJI_MESSAGES, _write_dji_record, read_log),
    LimitTrial("DJI record bytes", ".txt", 5 << 20, limits.DJI_BYTES, _write_dji_bytes, read_log),
    LimitTrial("bag chunk bytes", ".mcap", 4 << 20, _other(256 << 20, "chunk"), _write_bag, _read_bag),
    LimitTrial("photo pixels", ".jpg", 12_000_000, _other(178_000_000, "megapixels"), _write_photo_pixels, _read_photo),
    LimitTrial("photo bytes", ".jpg", 10 << 20, _other(512 << 20, "MiB"), _write_photo_bytes, _read_photo),
    LimitTrial("thermal pixels", ".jpg", 1_300_000, limits.THERMAL_PIXELS,
        lambda path, count: _write_thermal(path, count // 1000, 2), _read_thermal),
    LimitTrial("thermal records", ".jpg", 10, limits.THERMAL_RECORDS,
        lambda path, count: _write_thermal(path, 8, count), _read_thermal),
    LimitTrial("XMP bytes", ".xmp", 8_000, _other(4 << 20, "bytes"), _padded("<a/>", " "),
        lambda name: read_xmp(Path(name).read_bytes())),
)  # fmt: skip
