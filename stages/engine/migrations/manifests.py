"""Reads the manifest of a run folder of any released format, as one of today's format. Nothing here writes."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.stage_records import Record, digest_facts

PROGRAM = "epitransfer"
MANIFEST_VERSION = 2
_RECORD_FIELDS = {
    "version": int, "summary": str, "key": str, "parts": dict, "config": dict, "outputs": dict, "items": dict,
    "facts": dict, "warnings": list, "seconds": float,
}  # fmt: skip


def read_manifest(path: Path) -> dict[str, Any] | None:
    """The manifest; None if it is missing or from another program. `schema` is the format of the file."""
    try:
        content = json.loads(path.read_bytes())
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError, ValueError, RecursionError):
        return None
    if not isinstance(content, dict):
        return None
    program, version, records = (content.get(key) for key in ("program", "schema", "stages"))
    if program == PROGRAM and isinstance(version, int) and version > MANIFEST_VERSION:
        raise InputError(
            "E-RUN-16", "the run folder is from a later version of EpiTransfer; nothing was changed", where=str(path),
            found=f"format {version}", expected=f"format 1 to {MANIFEST_VERSION}", hint="install the latest version",
        )  # fmt: skip
    if not isinstance(records, dict):
        return None
    if (program, version) == (None, 1):
        return _from_format_1(records)
    if (program, version) != (PROGRAM, MANIFEST_VERSION) or not _holds_tables(content.get("workflow")):
        return None
    _drop_damaged_notes(content)
    if _paths_were_replaced(records):
        records = {
            stage: with_checksum({**record, "key": digest_json(record["parts"])})
            for stage, record in records.items()
            if _is_complete(record)
        }
    # Without its damaged record, a stage runs again.
    return {**content, "stages": {stage: record for stage, record in records.items() if _has_valid_checksum(record)}}


def _drop_damaged_notes(content: dict[str, Any]) -> None:
    """A run does without these keys, and the next `run` writes them again."""
    source = content.get("source")
    is_whole = (
        isinstance(source, dict)
        and all(isinstance(source.get(key, ""), str) for key in ("file", "card"))
        and all(_holds_tables(source.get(key) or {}) for key in ("typed", "sections"))
    )
    if not is_whole:
        content.pop("source", None)
    for key in ("unused", "cleaned"):
        names = content.get(key)
        if not (isinstance(names, list) and all(isinstance(name, str) for name in names)):
            content.pop(key, None)


def with_checksum(record: Mapping[str, Any]) -> Record:
    """A record with the checksum of its other fields."""
    fields = {key: value for key, value in record.items() if key != "checksum"}
    return {**fields, "checksum": digest_json(fields)}


def _has_valid_checksum(record: Any) -> bool:
    return isinstance(record, dict) and record.get("checksum") == with_checksum(record)["checksum"]


def _holds_tables(value: Any, *keys: str) -> bool:
    """Whether a value is an object of objects that all have these keys."""
    return isinstance(value, dict) and all(isinstance(one, dict) and one.keys() >= {*keys} for one in value.values())


def _is_complete(record: Any) -> bool:
    return (
        isinstance(record, dict)
        and all(isinstance(record.get(name), kind) for name, kind in _RECORD_FIELDS.items())
        and _holds_tables(record["outputs"], "sha256")
        and _holds_tables(record["config"], "value", "from")
        and record["items"].keys() >= {"total", "failed"}
    )


def _paths_were_replaced(records: Mapping[str, Any]) -> bool:
    """Whether checksums fail because somebody replaced the path of the flight in the whole file.

    Then the key of ingest no longer fits, both copies of the place agree, and a later stage confirms its other facts.
    """
    ingest: Any = records.get("ingest")
    if _has_valid_checksum(ingest) or not _is_complete(ingest):
        return False
    confirmed = [record["parts"].get("facts of ingest") for record in records.values() if _is_complete(record)]
    return bool(
        ingest["key"] != digest_json(ingest["parts"])
        and ingest["parts"].get("place of the sources") == ingest["facts"].get("photo_root")
        and digest_facts(ingest) in confirmed
    )


def _from_format_1(stored: Mapping[str, Any]) -> dict[str, Any] | None:
    """Format 1 names no program, has no checksums, and keeps its workflow in a file, which may be lost."""
    records: dict[str, Record] = {stage: record for stage, record in stored.items() if _is_complete(record)}
    if not records:
        return None
    if "pair" in records:
        # These distances were settings; the numbers are their defaults.
        records["pair"]["facts"]["distances"] = {
            "nearest_m": records.get("match", {}).get("parts", {}).get("match.nearest_m", 5.0),
            "farthest_m": records.get("depth", {}).get("parts", {}).get("depth.max_range_m", 100.0),
        }
    workflow = {
        stage: {key: entry["value"] for key, entry in record["config"].items() if entry["from"] != "default"}
        for stage, record in records.items()
    }
    return {"schema": 1, "workflow": workflow, "stages": {stage: with_checksum(one) for stage, one in records.items()}}
