"""Finds the matches of an earlier run again, so that a flight with new photos only matches the new pairs."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from epitransfer.pipeline.core.files.tables import read_table

# Metadata of each file of `matches`: a digest of all that the matches of a pair depend on, by pair_id.
_KEYS = b"epitransfer:pair_keys"


@dataclass(frozen=True, slots=True)
class EarlierMatches:
    """The last `matches` of a run folder."""

    locations: Mapping[str, tuple[Path, str]]  # file and pair_id of the matches, by the key of the pair

    @classmethod
    def open(cls, files: Iterable[Path], keys: Iterable[str]) -> EarlierMatches:
        """The matches in some files of `matches` whose pairs have one of the `keys`."""
        wanted, locations = set(keys), {}
        for file in files:
            stored = json.loads((pq.read_schema(file).metadata or {}).get(_KEYS, b"{}"))
            locations.update({key: (file, pair_id) for pair_id, key in stored.items() if key in wanted})
        return cls(locations)

    def read(self, keys: Mapping[str, str]) -> dict[str, pa.Table]:
        """The rows of the pairs that have been matched before, by pair_id, from the keys by pair_id."""
        by_file: dict[Path, list[tuple[str, str]]] = {}
        for pair_id, key in keys.items():
            if key in self.locations:
                file, earlier_id = self.locations[key]
                by_file.setdefault(file, []).append((pair_id, earlier_id))
        found = {}
        for file, pairs in by_file.items():
            table = read_table(file, "matches")
            for pair_id, earlier_id in pairs:
                rows = table.filter(pc.equal(table.column("pair_id"), earlier_id))
                # Photos of a second memory card with the same names change the frame_id of the first.
                found[pair_id] = rows.set_column(0, rows.schema.field(0), pa.array([pair_id] * len(rows), pa.string()))
        return found


def add_keys(matches: pa.Table, keys: Mapping[str, str]) -> pa.Table:
    """Stores the keys of pairs, by pair_id, with their matches."""
    return matches.replace_schema_metadata({**matches.schema.metadata, _KEYS: json.dumps(keys).encode()})
