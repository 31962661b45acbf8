"""The surface in the cache of a run, as a798512 kept it. Today it is the output of the stage `surface`."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from pipeline.engine.digests import digest_json
from pipeline.engine.manifests import Records
from pipeline.engine.versions import source_digest
from pipeline.engine.work import Work
from pipeline.points.geoparquet import PointDataset
from pipeline.rasters.array_store import ArrayStore
from pipeline.rasters.surface import Surface, identify_points
from pipeline.rasters.unseen import DepthMap

_FOLDER, _INGEST_WITH_SURFACES = "surfaces", 18
_MOST_FOLDERS = 4


@dataclass(frozen=True, slots=True)
class SurfaceSource:
    """What a run adds to its points."""

    cache: Path | None  # of the run; None if it must stay as it is
    digest: str  # of the stored points, and of the depth maps
    maps: Sequence[DepthMap] = ()  # in the CRS of the points

    @classmethod
    def of_run(
        cls, cache: Path, records: Records, points: PointDataset, maps: Sequence[DepthMap]
    ) -> SurfaceSource | None:
        """None if no record says which points these are."""
        stage, name = ("dense", "dense") if points.is_dense else ("fuse", "points")
        digest = records.get(stage, {}).get("outputs", {}).get(name, {}).get("sha256")
        is_archived = records.get("ingest", {}).get("version", 0) < _INGEST_WITH_SURFACES
        return cls(None if is_archived and not (cache / _FOLDER).is_dir() else cache, digest, maps) if digest else None


def open_surface(points: PointDataset, work: Work, source: SurfaceSource | None = None) -> Surface:
    """The surface in its default cells. Without a source, nothing is kept; tiles then last as long as `work`."""
    if source is None:
        return Surface.build(points, work)
    key = digest_json([source.digest, len(source.maps), identify_points(points), source_digest()])[:16]
    store = ArrayStore(tuple(one / _FOLDER / key for one in (source.cache, work.scratch) if one))
    make_room(store)
    return Surface.build(points, work, store, [replace(one, previews=source.cache) for one in source.maps])


def make_room(self: ArrayStore) -> None:
    """Deletes the folders beside the first one that were not used for the longest time."""
    with suppress(OSError):
        self.folders[0].mkdir(parents=True, exist_ok=True)
        os.utime(self.folders[0])
        for old in sorted(self.folders[0].parent.iterdir(), key=os.path.getmtime)[:-_MOST_FOLDERS]:
            shutil.rmtree(old, ignore_errors=True)
