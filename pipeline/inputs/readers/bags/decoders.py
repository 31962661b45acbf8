"""Decodes the messages of a topic: ROS 1, CDR, Protobuf or JSON."""

from __future__ import annotations

import json
import struct
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache, partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from epitransfer.pipeline.inputs.readers.bags.known_types import LIVOX_TYPES, PARTS, VERSIONS, decode_livox

if TYPE_CHECKING:
    from epitransfer.pipeline.inputs.readers.bags.bag_files import BagTopic

Decoder = Callable[[bytes], Any]
_IDL_SEPARATOR = "=" * 80 + "\n"


class UndecodableError(ValueError):
    """A message or its definition cannot be decoded."""


# What the fields of malformed messages raise.
MALFORMED_MESSAGE_ERRORS = (AttributeError, TypeError, ValueError, OverflowError, IndexError)


def make_decoder(topic: BagTopic) -> Decoder:
    """The function that decodes the messages of a topic; both raise `UndecodableError`."""
    return _make_type_decoder(replace(topic, name=""))


@lru_cache(maxsize=128)
def _make_type_decoder(topic: BagTopic) -> Decoder:
    if topic.encoding not in DECODERS:
        raise UndecodableError(f"unsupported encoding {topic.encoding!r}")
    decode = DECODERS[topic.encoding](topic)

    def checked(data: bytes) -> Any:
        try:
            return decode(data)
        except Exception as error:
            # The libraries do not document what they raise for damaged messages.
            raise UndecodableError(_first_line(error)) from error

    return checked


def _json_decoder(_: BagTopic) -> Decoder:
    return lambda data: json.loads(data, object_hook=lambda found: SimpleNamespace(**found))


def _ros_decoder(topic: BagTopic) -> Decoder:
    """Uses the message definition in the bag, or the standard one when it is missing or damaged."""
    from rosbags.typesys import Stores, get_typestore  # noqa: PLC0415 - heavy
    from rosbags.typesys.msg import normalize_msgtype  # noqa: PLC0415 - heavy

    if normalize_type_name(topic.type) in LIVOX_TYPES:
        return partial(decode_livox, is_cdr=topic.encoding == "cdr")
    name = normalize_msgtype(topic.type)
    store = get_typestore(Stores.EMPTY)
    try:
        store.register(_parse_definition(topic, name))
        store.get_msgdef(name)
    except Exception as error:
        if name in VERSIONS and topic.encoding == "cdr":
            return _decode_any_version(name)
        store = get_typestore(Stores.ROS1_NOETIC if topic.encoding == "ros1" else Stores.LATEST)
        if name not in store.fielddefs:
            raise UndecodableError(f"message type {name!r} without a definition that can be read") from error
    decode = store.deserialize_ros1 if topic.encoding == "ros1" else store.deserialize_cdr
    return lambda data: decode(data, name)


@lru_cache
def _decode_any_version(name: str) -> Decoder:
    from rosbags.serde import SerdeError  # noqa: PLC0415 - heavy
    from rosbags.typesys import Stores, get_types_from_msg, get_typestore  # noqa: PLC0415 - heavy

    stores = [get_typestore(Stores.ROS2_HUMBLE) for _ in VERSIONS[name]]
    for store, version in zip(stores, VERSIONS[name], strict=True):
        for kind, fields in {**PARTS, name: version}.items():
            store.register(get_types_from_msg(fields.replace(";", "\n"), kind))

    def decode(data: bytes) -> Any:
        for store in stores:
            with suppress(AssertionError, SerdeError, struct.error, ValueError):
                return store.deserialize_cdr(data, name)
        raise UndecodableError("an unknown version of this message; record an MCAP file, which defines it")

    return decode


def _parse_definition(topic: BagTopic, name: str) -> Any:
    from rosbags.typesys import get_types_from_idl, get_types_from_msg  # noqa: PLC0415 - heavy

    text = topic.schema.decode()
    if topic.schema_encoding != "ros2idl":
        return get_types_from_msg(text, name) if topic.schema_encoding in {"ros1msg", "ros2msg"} else {}
    parts = text.split(_IDL_SEPARATOR)[1:] if text.startswith(f"{_IDL_SEPARATOR}IDL: ") else [f"\n{text}"]
    return {kind: found for part in parts for kind, found in get_types_from_idl(part.partition("\n")[2]).items()}


def _protobuf_decoder(topic: BagTopic) -> Decoder:
    from mcap.records import Schema  # noqa: PLC0415 - heavy
    from mcap_protobuf.decoder import DecoderFactory  # noqa: PLC0415 - heavy

    schema = Schema(1, topic.schema, topic.schema_encoding, topic.type)
    try:
        found: Decoder | None = DecoderFactory().decoder_for("protobuf", schema)
    except Exception as error:
        raise UndecodableError(
            f"damaged definition of the message type {topic.type!r}: {_first_line(error)}"
        ) from error
    if found is None:
        raise UndecodableError(f"the message type is defined in the unsupported format {topic.schema_encoding!r}")
    return found


DECODERS = {"ros1": _ros_decoder, "cdr": _ros_decoder, "protobuf": _protobuf_decoder, "json": _json_decoder}


def _first_line(error: Exception) -> str:
    return (str(error).splitlines() or [type(error).__name__])[0][:200]


def normalize_type_name(type_name: str) -> str:
    """One notation for ROS 1, ROS 2 and Foxglove types: "sensor_msgs/Imu", "foxglove/LocationFix"."""
    name = type_name.replace("/msg/", "/").replace("foxglove_msgs/", "foxglove/")
    return f"foxglove/{name[9:]}" if name.startswith("foxglove.") else name
