"""What the records of the stages say about their inputs."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from epitransfer.pipeline.core.files.digests import digest_json

Record = dict[str, Any]
Records = Mapping[str, Mapping[str, Any]]
MISSING = "missing"
"""In the key of a stage, for an input that it did without."""


def digest_facts(record: Mapping[str, Any]) -> str:
    """The digest of the facts in a record, without the place of the sources and what lies unused beside them."""
    left_out = (record.get("place"), "unused_inputs")
    return digest_json({key: value for key, value in record.get("facts", {}).items() if key not in left_out})


def replaced_inputs(records: Records, stage: str, facts_of: Collection[str] = ()) -> list[str]:
    """The tables that a stage has used, and that were replaced since; also the facts of the stages `facts_of`."""
    used = records.get(stage, {}).get("parts", {})
    present = {
        name.rstrip("/"): entry["sha256"] for one in records.values() for name, entry in one.get("outputs", {}).items()
    }
    present |= {f"facts of {name}": digest_facts(records[name]) for name in facts_of if name in records}
    return [name for name, value in present.items() if used.get(name, value) not in (value, MISSING)]
