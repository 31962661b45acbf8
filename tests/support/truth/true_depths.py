"""The depths of a run of the example beside the ray-cast truth."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds

from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight, FramePair, numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from tests.support.truth.flight_truth import FlightTruth

# Nothing farther is scored, and an unmasked depth is clipped to this.
MAX_RANGE_M, LEAST_M = 100.0, 0.1
NAMES = {
    "epitransfer-lateral": "lateral",
    "epitransfer-vertical": "vertical",
    "epitransfer": "adaptive",
    "dlt": "DLT",
}


@dataclass(frozen=True, slots=True)
class Scored:
    """Matches of some pairs that have a truth."""

    truth: Floats  # (n,) m
    depth: dict[str, Floats]  # (n,) m by method; not finite where there is none
    kept: dict[str, Bools]  # (n,) by method
    group: Ints  # (n,) index of the match's pair

    def where(self, rows: Bools) -> Scored:
        """Some of the matches."""
        return Scored(
            self.truth[rows],
            {name: values[rows] for name, values in self.depth.items()},
            {name: values[rows] for name, values in self.kept.items()},
            self.group[rows],
        )


def scored(run: Path, truth: FlightTruth, pairs: list[FramePair]) -> Scored:
    """Every match of the run whose pixel has a true depth within range."""
    cameras = Flight.from_tables(
        {name: read_table(run / f"{name}.parquet", name) for name in ("frames", "cameras")}
    ).cameras
    wanted = ["pair_id", "frame_id", "u", "v", "method", "depth_m", "kept"]
    table = ds.dataset(run / "depths", format="parquet").to_table(columns=wanted)
    parts = {name: table.filter(pc.equal(table.column("method"), name)) for name in NAMES}
    if missing := [name for name, part in parts.items() if not part.num_rows]:
        raise ValueError(f"{run} has no depths by {', '.join(missing)}: run it with depth.methods = {list(NAMES)}")
    # Each method has a row for every match, in the same order.
    first = parts["epitransfer"]
    pixels, (frames, frame_of) = numpy_columns(first, ("u", "v")), coded(first, "frame_id")
    depth = np.full(len(pixels), np.nan)
    for i, frame in enumerate(frames):
        rows = np.flatnonzero(frame_of == i)
        found = truth.depths(frame, pixels[rows])
        in_range = found * np.linalg.norm(cameras[frame].rays(pixels[rows]), axis=1) <= MAX_RANGE_M
        depth[rows] = np.where(in_range, found, np.nan)
    names, pair_of = coded(first, "pair_id")
    order = {pair.pair_id: i for i, pair in enumerate(pairs)}
    whole = Scored(
        depth,
        {name: np.asarray(numpy_column(part, "depth_m"), np.float64) for name, part in parts.items()},
        {name: numpy_column(part, "kept").astype(bool) for name, part in parts.items()},
        np.array([order[name] for name in names], np.int64)[pair_of],
    )
    return whole.where(np.isfinite(depth))


def coded(table: pa.Table, name: str) -> tuple[list[str], Ints]:
    """The different texts of a column, and which of them each row has."""
    encoded = table.column(name).combine_chunks().dictionary_encode()
    return encoded.dictionary.to_pylist(), encoded.indices.to_numpy().astype(np.int64)


def clipped(depth_m: Floats) -> Floats:
    """Depths as one would take them without a mask: what is negative or no number lies beyond infinity."""
    return np.where(np.isfinite(depth_m) & (depth_m > 0.0), np.clip(depth_m, LEAST_M, MAX_RANGE_M), MAX_RANGE_M)
