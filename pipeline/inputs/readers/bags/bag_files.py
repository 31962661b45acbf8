"""Reads the raw messages of ROS 1 bags, ROS 2 bags and MCAP files, intact or damaged.

The libraries rosbags and mcap refuse bags without an index, which a power loss leaves behind, and stop at the first
damaged chunk. The readers here need less code than both libraries and a recovery of what they refuse.
"""

from __future__ import annotations

import bz2
import io
import os
import re
import shutil
import sqlite3
import struct
import zlib
from abc import ABC, abstractmethod
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path, PurePath
from tempfile import TemporaryDirectory
from typing import Any, BinaryIO

import lz4.frame  # type: ignore[import-untyped]
import zstandard
from mcap.data_stream import ReadDataStream
from mcap.exceptions import McapError
from mcap.opcode import Opcode
from mcap.reader import SeekingReader
from mcap.records import Channel, Schema

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.files import (
    BAG_METADATA,
    MCAP_MAGIC,
    ROSBAG1_MAGIC,
    SQLITE_MAGIC,
    is_url,
    load_yaml,
    local_copy,
    source_error,
)
from epitransfer.pipeline.inputs.readers.flight_log import NS_PER_S

# No recorder writes larger chunks or messages. Without a limit, a damaged length could request all memory.
_MAX_RECORD_BYTES = 256 << 20
_LATEST_NS = (1 << 63) - 1
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"


@dataclass(frozen=True, slots=True)
class BagTopic:
    """A topic of a bag."""

    name: str
    type: str  # As written in the bag: "sensor_msgs/msg/Imu", "foxglove.LocationFix"
    encoding: str  # "ros1", "cdr", "protobuf", "json", or an unsupported one
    schema_encoding: str  # "ros1msg", "ros2msg", "ros2idl", "protobuf", "jsonschema"; empty without a schema
    schema: bytes  # Definition of the message type; empty when the bag has none


# Topic, log time in ns and content.
RawMessage = tuple[BagTopic, int, bytes]
TopicFilter = Callable[[BagTopic], bool]
# Key of the topic in `Bag.topics`, log time in ns and content.
_NumberedMessage = tuple[Hashable, int, bytes]
_Fields = dict[bytes, bytes]


class _DamagedError(ValueError):
    """A part of a bag is damaged."""


class Bag(ABC):
    """A file or folder of messages. Damage is reported in `losses`, and the intact messages are read."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.losses: list[str] = []
        self.topics: dict[Hashable, BagTopic] = {}
        self.message_counts: Counter[str] = Counter()
        self.span_ns: tuple[int, int] | None = None
        # Sorted log times. If they are given, parts of the bag without any of them may be skipped.
        self.only_ns: Sequence[int] | None = None

    @property
    def topic_types(self) -> dict[str, str]:
        """Message type by topic name."""
        return {topic.name: topic.type for topic in self.topics.values()}

    def messages(self, wanted: TopicFilter) -> Iterator[RawMessage]:
        """The messages of wanted topics in file order. Counts, losses and time span are complete at the end."""
        chosen: dict[Hashable, bool] = {}
        undefined = damaged = 0
        for number, time_ns, data in self._all_messages(wanted):
            topic = self.topics.get(number)
            if topic is None:
                undefined += 1
                continue
            log_ns = min(max(time_ns, 0), _LATEST_NS)
            self.message_counts[topic.name] += 1
            low, high = self.span_ns or (log_ns, log_ns)
            self.span_ns = min(low, log_ns), max(high, log_ns)
            if number not in chosen:
                chosen[number] = wanted(topic)
            if chosen[number]:
                try:
                    yield topic, log_ns, _decompress_message(data) if topic.encoding != "ros1" else data
                except (_DamagedError, zstandard.ZstdError):
                    damaged += 1
        if damaged:
            self.losses.append(f"{damaged} messages could not be decompressed")
        if undefined:
            self.losses.append(f"{undefined} messages skipped: the bag does not say what they contain")

    @abstractmethod
    def _all_messages(self, wanted: TopicFilter) -> Iterator[_NumberedMessage]:
        """All messages; the content of unwanted ones may be empty."""

    def _add_topic(self, number: Hashable, topic: BagTopic) -> None:
        self.topics.setdefault(number, topic)
        self.message_counts.setdefault(topic.name, 0)


class _RecordFile(Bag):
    """A file of records, some of which are chunks: compressed sequences of further records."""

    # Record types of chunks, and of others that are read.
    _CHUNK: int
    _USED: frozenset[int]

    def __init__(self, kind: str, stream: BinaryIO, first: int) -> None:
        super().__init__(kind)
        self._stream, self._first = stream, first
        self._size = stream.seek(0, os.SEEK_END)
        # Positions according to the index. After damage, reading continues at the next chunk.
        self._chunks: list[int] = []
        self._spans_ns: dict[int, tuple[int, int]] = {}  # Of the log times in each of them

    @abstractmethod
    def _read_header(self, stream: BinaryIO) -> tuple[int, _Fields, int]:
        """Reads up to the data of a record: its type, its header fields, and the length of the data."""

    @abstractmethod
    def _chunk_content(self, fields: _Fields, data: bytes) -> bytes:
        """Decompresses a chunk, or what is left of one that was cut off."""

    @abstractmethod
    def _read_record(self, kind: int, fields: _Fields, data: bytes) -> Iterator[_NumberedMessage]:
        """Registers a topic, or yields a message."""

    def _all_messages(self, wanted: TopicFilter) -> Iterator[_NumberedMessage]:  # noqa: ARG002
        at, ends = self._first, [*sorted(self._chunks), self._size]
        while at < self._size:
            end = ends[bisect_right(ends, at)]
            if self._is_unwanted(at):
                at = end
                continue
            try:
                self._stream.seek(at)
                kind, fields, length = self._read_header(self._stream)
                begin = self._stream.tell()
                if begin + length > end < self._size or (length > _MAX_RECORD_BYTES and kind in self._USED):
                    raise _DamagedError(f"an impossible record size: {length} bytes")  # noqa: TRY301 - reported below
            except _DamagedError as error:
                self.losses.append(f"{end - at} damaged bytes left out at byte {at}: {error}")
                at = end
                continue
            at = begin + length
            if kind != self._CHUNK and kind not in self._USED:
                continue
            # A damaged length must not request memory.
            data = self._stream.read(min(length, self._size - begin))
            if len(data) < length:
                self.losses.append(f"the last record is cut off: {len(data)} of {length} bytes")
            if kind == self._CHUNK:
                yield from self._chunk_messages(fields, data, whole=len(data) == length)
            elif len(data) == length:
                yield from self._read_record(kind, fields, data)

    def _is_unwanted(self, chunk: int) -> bool:
        # An index may lack the topics, which the chunks then define.
        if self.only_ns is None or chunk not in self._spans_ns or not self.topics:
            return False
        first_ns, last_ns = self._spans_ns[chunk]
        return bisect_left(self.only_ns, first_ns) == bisect_right(self.only_ns, last_ns)

    def _chunk_messages(self, fields: _Fields, data: bytes, *, whole: bool) -> Iterator[_NumberedMessage]:
        try:
            content = self._chunk_content(fields, data)
            stream = io.BytesIO(content)
            while stream.tell() < len(content):
                kind, inner, length = self._read_header(stream)
                if stream.tell() + length > len(content):
                    raise _DamagedError("an impossible message size")  # noqa: TRY301 - reported below
                yield from self._read_record(kind, inner, stream.read(length))
        except _DamagedError as error:
            if whole:
                self.losses.append(f"a damaged chunk was skipped: {error}")


class _Rosbag1(_RecordFile):
    """A ROS 1 bag. Source: wiki.ros.org/Bags/Format/2.0."""

    _VERSION = b"#ROSBAG V2.0\n"
    _MESSAGE, _BAG_HEADER, _CHUNK, _CHUNK_INFO, _CONNECTION = 2, 3, 5, 6, 7
    _USED = frozenset({_MESSAGE, _CONNECTION})

    def __init__(self, stream: BinaryIO, where: str) -> None:
        super().__init__("ROS 1 bag", stream, len(self._VERSION))
        stream.seek(0)
        found = stream.read(len(self._VERSION))
        if found != self._VERSION:
            hint = "convert older versions with rosbag migrate"
            raise unreadable_bag_error(where, f"begins with {found!r}", "#ROSBAG V2.0", hint)
        try:
            kind, fields, _ = self._read_header(stream)
        except _DamagedError:
            kind, fields = 0, {}
        if fields.get(b"encryptor"):
            raise unreadable_bag_error(where, "an encrypted bag", "an unencrypted bag", "run rosbag decrypt")
        if kind != self._BAG_HEADER:
            hint = "copy the file again, or repair it with: rosbag reindex FILE"
            raise unreadable_bag_error(where, "no bag header", "a ROS 1 bag", hint)
        index_at = int.from_bytes(fields.get(b"index_pos", b""), "little")
        if self._first < index_at <= self._size:
            self._read_index(index_at)
        else:
            self.losses.append(
                "no index, the recording was cut off: the messages before the cut were read; rosbag reindex repairs "
                "such bags"
            )

    def _read_index(self, at: int) -> None:
        """Reads topics and chunk positions. `_all_messages` reads the same records again and reports the damage."""
        self._stream.seek(at)
        with suppress(_DamagedError):
            while self._stream.tell() < self._size:
                kind, fields, length = self._read_header(self._stream)
                data = self._stream.read(min(length, self._size))
                if kind == self._CHUNK_INFO:
                    self._chunks.append(int.from_bytes(fields.get(b"chunk_pos", b""), "little"))
                    first_ns, last_ns = (_time_ns(fields.get(name, b"")) for name in (b"start_time", b"end_time"))
                    self._spans_ns[self._chunks[-1]] = first_ns, last_ns
                list(self._read_record(kind, fields, data))
        self._chunks = [chunk for chunk in self._chunks if chunk < self._size]

    def _read_header(self, stream: BinaryIO) -> tuple[int, _Fields, int]:
        fields = _parse_fields(stream.read(_u32(stream.read(4), limit=1 << 20)))
        if len(fields.get(b"op", b"")) != 1:
            raise _DamagedError("a record without a type")
        return fields[b"op"][0], fields, _u32(stream.read(4))

    def _chunk_content(self, fields: _Fields, data: bytes) -> bytes:
        compression = fields.get(b"compression", b"none").decode("ascii", "replace")
        return _decompress(data, compression, _u32(fields.get(b"size", b"")))

    def _read_record(self, kind: int, fields: _Fields, data: bytes) -> Iterator[_NumberedMessage]:
        number = int.from_bytes(fields.get(b"conn", b""), "little")
        stamp = fields.get(b"time", b"")
        if kind == self._MESSAGE and len(stamp) == 8:
            yield number, _time_ns(stamp), data
        elif kind == self._CONNECTION and number not in self.topics:
            try:
                inner = _parse_fields(data)
            except _DamagedError as error:
                self.losses.append(f"a damaged topic definition was skipped: {error}")
                return
            # Some drivers write doubled slashes.
            name = re.sub("/+", "/", fields.get(b"topic", b"").decode("utf-8", "replace"))
            type_name = inner.get(b"type", b"").decode("utf-8", "replace")
            definition = inner.get(b"message_definition", b"")
            self._add_topic(number, BagTopic(name.rstrip("/") or name, type_name, "ros1", "ros1msg", definition))


def _parse_fields(header: bytes) -> _Fields:
    """Parses header fields: each is a length, a name, "=" and a value."""
    out: _Fields = {}
    at = 0
    while at < len(header):
        begin = at + 4
        at = begin + _u32(header[at:begin])
        name, equals, value = header[begin:at].partition(b"=")
        if not equals or at > len(header):
            raise _DamagedError("a header field without a name")
        out[name] = value
    return out


def _time_ns(stamp: bytes) -> int:
    return int.from_bytes(stamp[:4], "little") * NS_PER_S + int.from_bytes(stamp[4:], "little")


def _u32(data: bytes, limit: int = 1 << 32) -> int:
    value = int.from_bytes(data, "little")
    if len(data) != 4 or value > limit:
        raise _DamagedError(f"an impossible header size: {value} bytes" if len(data) == 4 else "an incomplete record")
    return value


class _McapFile(_RecordFile):
    """An MCAP file. Source: mcap.dev/spec."""

    _CHUNK = Opcode.CHUNK
    _USED = frozenset({Opcode.MESSAGE, Opcode.SCHEMA, Opcode.CHANNEL})
    _RECORD_HEADER, _MESSAGE, _CHUNK_HEADER = struct.Struct("<BQ"), struct.Struct("<HIQQ"), struct.Struct("<QQQII")
    # What the library raises for damaged records.
    _ERRORS = (McapError, struct.error, ValueError, OSError, EOFError, MemoryError, OverflowError)

    def __init__(self, stream: BinaryIO) -> None:
        super().__init__("MCAP", stream, len(MCAP_MAGIC))
        self._schemas: dict[int, Schema] = {}
        if problem := self._read_index():
            self.losses.append(f"no usable index ({problem}): every message was read")

    def _read_index(self) -> str:
        """Reads topics and chunk positions from the end of the file; returns why there are none."""
        self._stream.seek(max(self._size - len(MCAP_MAGIC), 0))
        if self._stream.read() != MCAP_MAGIC:
            return "the recording was cut off"
        self._size -= len(MCAP_MAGIC)
        self._stream.seek(0)
        try:
            summary = SeekingReader(self._stream, record_size_limit=_MAX_RECORD_BYTES).get_summary()
        except self._ERRORS as error:
            return str(error) or "incomplete"
        if summary is None:
            return "the file was written without an index"
        self._schemas.update(summary.schemas)
        for channel in summary.channels.values():
            self._add_channel(channel)
        for index in summary.chunk_indexes:
            self._spans_ns[index.chunk_start_offset] = index.message_start_time, index.message_end_time
        self._chunks = list(self._spans_ns)
        return ""

    def _read_header(self, stream: BinaryIO) -> tuple[int, _Fields, int]:
        head = stream.read(self._RECORD_HEADER.size)
        if len(head) < self._RECORD_HEADER.size:
            raise _DamagedError("an incomplete record")
        opcode, length = self._RECORD_HEADER.unpack(head)
        if not opcode:
            raise _DamagedError("a record without a type")
        return opcode, {}, length

    def _chunk_content(self, fields: _Fields, data: bytes) -> bytes:  # noqa: ARG002 - MCAP has no fields
        try:
            _, _, size, checksum, name_length = self._CHUNK_HEADER.unpack_from(data)
            begin = self._CHUNK_HEADER.size + name_length
            (length,) = struct.unpack_from("<Q", data, begin)
        except struct.error as error:
            raise _DamagedError("it is too short") from error
        compression = data[self._CHUNK_HEADER.size : begin].decode("ascii", "replace")
        packed = data[begin + 8 : begin + 8 + length]
        content = _decompress(packed, compression, size)
        if checksum and len(packed) == length and zlib.crc32(content) != checksum:
            raise _DamagedError("wrong checksum")
        return content

    def _read_record(self, kind: int, fields: _Fields, data: bytes) -> Iterator[_NumberedMessage]:  # noqa: ARG002
        if kind == Opcode.MESSAGE and len(data) >= self._MESSAGE.size:
            number, _, log_ns, _ = self._MESSAGE.unpack_from(data)
            yield number, log_ns, data[self._MESSAGE.size :]
        elif kind in {Opcode.SCHEMA, Opcode.CHANNEL}:
            record = ReadDataStream(io.BytesIO(data))
            try:
                if kind == Opcode.CHANNEL:
                    self._add_channel(Channel.read(record))
                else:
                    schema = Schema.read(record)
                    self._schemas.setdefault(schema.id, schema)
            except self._ERRORS as error:
                self.losses.append(f"a damaged channel definition was skipped: {error}")

    def _add_channel(self, channel: Channel) -> None:
        schema = self._schemas.get(channel.schema_id) or Schema(id=0, name="", encoding="", data=b"")
        topic = BagTopic(channel.topic, schema.name, channel.message_encoding, schema.encoding, schema.data)
        self._add_topic(channel.id, topic)


def _decompress_message(data: bytes) -> bytes:
    """ROS 2 can compress each message. Only metadata.yaml says so, and a single file comes without it."""
    if not data.startswith(_ZSTD_MAGIC):
        return data
    return _decompress(data, "zstd", max(zstandard.frame_content_size(data), 0))


def _decompress(data: bytes, compression: str, size: int) -> bytes:
    """Decompresses a chunk, or the beginning of one that was cut off, to at most the `size` that the file states."""
    if size > _MAX_RECORD_BYTES:
        raise _DamagedError(f"an impossible size: {size} bytes")
    try:
        if compression in {"", "none"}:
            return data
        if compression == "lz4":
            return bytes(lz4.frame.LZ4FrameDecompressor().decompress(data, max_length=size))
        if compression == "zstd":
            return zstandard.ZstdDecompressor().stream_reader(data).read(size)
        if compression == "bz2":
            return bz2.BZ2Decompressor().decompress(data, max_length=size)
    except (RuntimeError, OSError, EOFError, MemoryError, zstandard.ZstdError) as error:
        raise _DamagedError(f"{compression} data cannot be decompressed: {error}") from error
    raise _DamagedError(f"unsupported compression {compression!r}")


class _SqliteBag(Bag):
    """A SQLite file of a ROS 2 bag. Source: rosbag2_storage_sqlite3 (ros2/rosbag2), schema versions 1 to 4."""

    def __init__(self, path: Path, where: str) -> None:
        super().__init__("ROS 2 bag (SQLite)")
        self._path = path
        journal = path.with_name(path.name + "-wal")
        if journal.is_file() and journal.stat().st_size:
            self.losses.append(f"{journal.name} holds messages that are missing in the database")
        try:
            with closing(self._connect()) as database:
                self._read_topics(database)
        except sqlite3.Error as error:
            raise unreadable_bag_error(where, str(error), "a ROS 2 bag with the tables topics and messages") from error

    def _all_messages(self, wanted: TopicFilter) -> Iterator[_NumberedMessage]:
        numbers = [number for number, topic in self.topics.items() if wanted(topic)]
        places = ",".join("?" * len(numbers))
        # The content of unwanted messages, such as images, is not loaded.
        query = f"SELECT topic_id, timestamp, CASE WHEN topic_id IN ({places}) THEN data ELSE x'' END FROM messages"  # noqa: S608
        if self.only_ns is not None:
            query += f" WHERE timestamp IN ({','.join(str(int(log_ns)) for log_ns in self.only_ns)})"
        invalid = 0
        try:
            with closing(self._connect()) as database:
                for number, log_ns, data in database.execute(query, numbers):
                    if isinstance(log_ns, int) and isinstance(data, bytes):
                        yield number, log_ns, data
                    else:
                        invalid += 1
        except sqlite3.Error as error:
            self.losses.append(
                f"{self._path.name}: the file is damaged, and the data after the damaged place is lost: {error}"
            )
        if invalid:
            self.losses.append(f"{self._path.name}: {invalid} invalid rows were skipped")

    def _connect(self) -> sqlite3.Connection:
        # Immutable: SQLite then writes nothing beside the user's recording, not even a lock file.
        database = sqlite3.connect(f"{self._path.absolute().as_uri()}?immutable=1", uri=True)
        database.text_factory = lambda raw: raw.decode("utf-8", "replace")
        database.execute("PRAGMA trusted_schema=OFF")
        database.execute("PRAGMA cell_size_check=ON")
        # Otherwise SQLite refuses files that were cut off.
        database.execute("PRAGMA writable_schema=ON")
        return database

    def _read_topics(self, database: sqlite3.Connection) -> None:
        tables = {
            str(name)
            for name, sql in database.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table'")
            if str(sql).upper().startswith("CREATE TABLE")
        }
        if not {"topics", "messages"} <= tables:
            raise sqlite3.DatabaseError(f"tables: {', '.join(sorted(tables)) or 'none'}")
        schemas: dict[str, tuple[str, str]] = {}
        # Bags up to ROS 2 Humble have no definitions.
        if "message_definitions" in tables:
            query = "SELECT topic_type, encoding, encoded_message_definition FROM message_definitions"
            try:
                schemas = {str(kind): (str(encoding), str(text)) for kind, encoding, text in database.execute(query)}
            except sqlite3.Error as error:
                self.losses.append(
                    f"{self._path.name}: the description of the messages is damaged, and some cannot be read: {error}"
                )
        for number, name, kind, encoding in database.execute("SELECT id, name, type, serialization_format FROM topics"):
            schema_encoding, text = schemas.get(str(kind), ("", ""))
            if isinstance(number, int):
                self._add_topic(number, BagTopic(str(name), str(kind), str(encoding), schema_encoding, text.encode()))


class _BagParts(Bag):
    """The files of one recording, read one after the other."""

    def __init__(self, kind: str, files: Sequence[str]) -> None:
        super().__init__(kind)
        self._files = files

    def _all_messages(self, wanted: TopicFilter) -> Iterator[_NumberedMessage]:
        for place, file in enumerate(self._files):
            with ExitStack() as stack:
                if (part := self._open_part(file, stack)) is not None:
                    yield from self._part_messages(place, part, wanted)
                    name = PurePath(file).name
                    self.kind = self.kind or part.kind
                    self.losses += [f"{name}: {loss.removeprefix(name + ': ')}" for loss in part.losses]

    def _part_messages(self, place: int, part: Bag, wanted: TopicFilter) -> Iterator[_NumberedMessage]:
        part.only_ns = self.only_ns
        for number, log_ns, data in part._all_messages(wanted):  # noqa: SLF001 - the same class
            if number in part.topics:
                self._add_topic((place, number), part.topics[number])
            yield (place, number), log_ns, data
        for number, topic in part.topics.items():
            self._add_topic((place, number), topic)

    def _open_part(self, file: str, stack: ExitStack) -> Bag | None:
        """Opens one file of the bag; None when it is damaged."""
        return stack.enter_context(open_bag(file))


class _Rosbag2Folder(_BagParts):
    """A folder with metadata.yaml and the files listed in it. Source: rosbag2_storage, metadata versions 1 to 9."""

    def __init__(self, folder: Path) -> None:
        super().__init__("ROS 2 bag", ())
        self._folder = folder
        metadata = self._read_metadata()
        listed = metadata.get("relative_file_paths")
        paths = [folder / PurePath(str(name)).name for name in listed] if isinstance(listed, list) else []
        files = [path for path in paths if path.is_file()]
        if missing := [path.name for path in paths if path not in files]:
            self.losses.append(f"files listed in {BAG_METADATA} are missing: {', '.join(missing)}")
        suffixes = (".db3", ".mcap", ".db3.zstd", ".mcap.zstd")
        files = files or sorted(path for path in folder.iterdir() if path.name.endswith(suffixes))
        if not files:
            raise unreadable_bag_error(str(folder), "no .db3 or .mcap file", f"the files listed in {BAG_METADATA}")
        self._files = [str(path) for path in files]

    def _read_metadata(self) -> dict[str, Any]:
        try:
            found = load_yaml((self._folder / BAG_METADATA).read_bytes())["rosbag2_bagfile_information"]
            if isinstance(found, dict):
                return found
            reason = "not a mapping"
        except (KeyError, TypeError, ValueError) as error:
            reason = str(error).partition("\n")[0] or type(error).__name__
        self.losses.append(f"{BAG_METADATA} is damaged ({reason}): all bag files in the folder were read")
        return {}

    def _open_part(self, file: str, stack: ExitStack) -> Bag | None:
        path = Path(file)
        try:
            if path.suffix == ".zstd":
                target = Path(stack.enter_context(TemporaryDirectory(prefix="epitransfer."))) / path.stem
                with path.open("rb") as stream, target.open("wb") as out:
                    shutil.copyfileobj(zstandard.ZstdDecompressor().stream_reader(stream), out, 1 << 20)
                path = target
            return _open_file(path, stack.enter_context(path.open("rb")), str(path))
        except (InputError, zstandard.ZstdError) as error:
            found = error.found if isinstance(error, InputError) else str(error)
            if len(self._files) == 1:
                raise unreadable_bag_error(str(self._folder), f"{path.name}: {found}", "a ROS 2 bag") from error
            self.losses.append(f"{path.name} cannot be read: {found}")
            return None


@contextmanager
def open_bag(location: str, more: Sequence[str] = ()) -> Iterator[Bag]:
    """Opens a .bag, .db3 or .mcap file, or the folder of a ROS 2 bag; `more` are further parts of its recording."""
    if more:
        yield _BagParts("", (location, *more))
        return
    with ExitStack() as stack:
        try:
            if not is_url(location) and Path(location).is_dir():
                yield _Rosbag2Folder(Path(location))
                return
            path = stack.enter_context(local_copy(location))
            yield _open_file(path, stack.enter_context(path.open("rb")), location)
        except OSError as error:
            raise source_error(location, error) from error


def _open_file(path: Path, stream: BinaryIO, where: str) -> Bag:
    head = stream.read(16)
    if head.startswith(MCAP_MAGIC):
        return _McapFile(stream)
    if head.startswith(ROSBAG1_MAGIC):
        return _Rosbag1(stream, where)
    if head == SQLITE_MAGIC:
        return _SqliteBag(path, where)
    raise unreadable_bag_error(where, f"begins with {head!r}", "a .bag, .db3 or .mcap file")


def unreadable_bag_error(
    where: str, found: str, expected: str, hint: str = "copy the file again, or record it again"
) -> InputError:
    """The error for a bag that cannot be read at all."""
    return InputError("E-BAG-01", "the bag cannot be read", where=where, found=found, expected=expected, hint=hint)
