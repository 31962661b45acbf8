"""The parts of a map that no photo joins, and where each lies."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.facts import MapPart, PartDatum, SeparateParts
from epitransfer.pipeline.core.flight import numpy_column
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geometry.arrays import Ints
from epitransfer.pipeline.core.points.geoparquet import coordinates
from epitransfer.pipeline.quality.span import format_places

# So many give the share of a part that checkpoints span to a few percent.
_PLACES = 100
# A separate part with fewer of the points decides no figure of a map: the worst 5 % of any map are far off.
_LEAST_PART_SHARE = 0.05


def split_into_parts(sample: pa.Table, separate: SeparateParts | None) -> list[Ints]:
    """The rows of some points in each part that has any, the largest first."""
    further_parts = separate.further_frames if separate else ()
    part_of_frame = {frame: number for number, frames in enumerate(further_parts, 1) for frame in frames}
    frames = sample.column("frame_id").combine_chunks().dictionary_encode()
    parts = np.array([part_of_frame.get(frame, 0) for frame in frames.dictionary.to_pylist()])
    part_of_point = parts[frames.indices.to_numpy()]
    rows = [np.flatnonzero(part_of_point == part) for part in np.unique(parts)]
    return sorted(rows, key=len, reverse=True)


def select_large_parts(parts: Sequence[Ints]) -> Sequence[Ints]:
    """The largest part, and those that are more than the outliers of any map."""
    least = _LEAST_PART_SHARE * sum(map(len, parts))
    return [parts[0], *(rows for rows in parts[1:] if len(rows) >= least)]


def find_part_datum(sample: pa.Table, rows: Ints, separate: SeparateParts | None) -> PartDatum | None:
    """The datum of the part with these rows; None if the flight has only one."""
    return separate.datum_of(sample["frame_id"][int(rows[0])].as_py()) if separate else None


def describe_parts(sample: pa.Table, separate: SeparateParts | None, transform: FrameTransform) -> list[MapPart]:
    """From an even sample of the points."""
    parts = split_into_parts(sample, separate)
    n_large = len(select_large_parts(parts))
    # Points are stored along a curve, so every n-th one shows all of a part.
    chosen = [rows[np.linspace(0, len(rows) - 1, _PLACES).astype(np.int64)] for rows in parts]
    places = [transform.enu_from_crs(coordinates(sample.take(rows)))[:, :2] for rows in chosen]
    middles = np.median(places, axis=1)
    return [
        MapPart(
            photo=min(numpy_column(sample.take(chosen[number]), "frame_id")),
            share=round(len(rows) / len(sample), 4),
            distance_m=round(float(np.linalg.norm(middles[number] - middles[0])), 2),
            places=format_places(places[number]) if number < n_large else "",
            datum=find_part_datum(sample, rows, separate) if number < n_large else None,
        )
        for number, rows in enumerate(parts)
    ]
