"""The table `timeline`. It needs no matched clock, so it also shows a flight that `ingest` refuses."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams
from epitransfer.pipeline.inputs.readers.files import relative_to
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from epitransfer.schemas import TIMELINE

_SAMPLES = 1_000
_Row = dict[str, object]


def tabulate_timeline(photos: Sequence[PhotoRecord], logs: Sequence[LogStreams], root: str) -> pa.Table:
    """Sources are named by their path from `root`."""
    rows = [_describe_photo(photo, root) for photo in photos]
    for streams in logs:
        source = relative_to(streams.log.name, root)
        rows += [{"source": source, **row} for row in (*_sample_track(streams), *_list_events(streams))]
    return TIMELINE.from_rows(rows)


def _describe_photo(photo: PhotoRecord, root: str) -> _Row:
    row: _Row = {"kind": "photo", "source": relative_to(photo.location, root), "time": photo.time}
    if position := photo.position:
        row |= {"latitude_deg": position.latitude_deg, "longitude_deg": position.longitude_deg}
    return row


def _sample_track(streams: LogStreams) -> Iterator[_Row]:
    track = streams.track
    if track is None or not len(track.time_ns):
        return
    # A list that names its images may have no times.
    has_times = bool(track.time_ns.any())
    times_ns = streams.utc_from_log(track.time_ns)
    for sample in np.unique(np.linspace(0, len(times_ns) - 1, _SAMPLES).astype(int)):
        row: _Row = {"kind": "log", "time": int(times_ns[sample]) if has_times else None}
        if streams.local is None and (positions := streams.positions):
            row |= {"latitude_deg": positions.latitude_deg[sample], "longitude_deg": positions.longitude_deg[sample]}
        yield row


def _list_events(streams: LogStreams) -> list[_Row]:
    """Those of the best stream."""
    times_ns = streams.utc_from_log(streams.events[0].time_ns).tolist() if streams.events else []
    return [{"kind": "event", "time": time_ns} for time_ns in times_ns]
