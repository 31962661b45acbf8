"""DataFlash logs, written message by message."""

import struct
from pathlib import Path

from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from epitransfer.pipeline.inputs.readers.logs.dataflash import read
from tests.support.fuzzing import check

HEAD = b"\xa3\x95"
POS = ("QLLfff", "TimeUS,Lat,Lng,Alt,RelHomeAlt,RelOriginAlt")
GPS = ("QBBIHBcLLe", "TimeUS,I,Status,GMS,GWk,NSats,HDop,Lat,Lng,Alt")
MNT = ("QBffff", "TimeUS,I,Roll,Pitch,YawB,YawE")
CAM = ("QBH", "TimeUS,I,Img")
PARM = ("QNf", "TimeUS,Name,Value")
CODES = {
    "B": "B", "H": "H", "I": "I", "Q": "Q", "f": "f", "c": "h", "C": "H", "e": "i", "L": "i", "N": "16s", "i": "i",
    "h": "h", "n": "4s", "Z": "64s", "b": "b",
}  # fmt: skip


def fmt(kind: int, name: str, letters: str, columns: str, length: int | None = None) -> bytes:
    """An FMT message; its length is the fields' unless another is said."""
    size = 3 + struct.calcsize("<" + "".join(CODES[letter] for letter in letters))
    texts = (text.encode() for text in (name, letters, columns))
    return HEAD + struct.pack("<BBB4s16s64s", 128, kind, size if length is None else length, *texts)


def rows_of(kind: int, letters: str, rows: list[tuple]) -> list[bytes]:
    code = "<" + "".join(CODES[letter] for letter in letters)
    return [HEAD + bytes([kind]) + struct.pack(code, *row) for row in rows]


def log_of(messages: dict[str, tuple[tuple[str, str], list[tuple]]]) -> bytes:
    """A log of messages given as (format, rows of stored numbers), one kind after another."""
    out = [fmt(128, "FMT", "BBnNZ", "Type,Length,Name,Format,Columns")]
    out += [fmt(140 + n, name, *form) for n, (name, (form, _)) in enumerate(messages.items())]
    for n, ((letters, _), rows) in enumerate(messages.values()):
        out += rows_of(140 + n, letters, rows)
    return b"".join(out)


def read_bytes(folder: Path, data: bytes, name: str = "flight.BIN") -> FlightLog:
    path = folder / name
    path.write_bytes(data)
    log = read(str(path))
    check(log)
    return log


def gps_row(time_us: int, *, instance: int = 0, status: int = 3, week: int = 2317, lat: int = 480000000) -> tuple:
    return (time_us, instance, status, time_us // 1000, week, 17, 70, lat, 110000000, 52000)
