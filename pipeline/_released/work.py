"""Earlier ways to spread work over processes, on top of `Work`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pyarrow as pa

from pipeline._released.ingest_rows import orient_tables
from pipeline.engine.executors import Executor, SerialExecutor
from pipeline.engine.progress import ProgressReporter
from pipeline.engine.stage import Context
from pipeline.engine.work import Item, Result, Work
from pipeline.evaluation.lidar_store import LidarSurvey, ReturnStore, store_returns
from pipeline.fusion.depth_observations import DepthObservations
from pipeline.fusion.flight_fusion import FusionFolders, fuse_depths
from pipeline.fusion.observations import FusionInputs
from pipeline.fusion.tile_fusion import FusionCounts, FusionLimits
from pipeline.geodesy.enu import EnuFrame
from pipeline.geometry.arrays import Floats
from pipeline.images.image_files import image_files
from pipeline.orientation.oriented_tables import OrientedTables
from pipeline.points.stac import TileFile

# Applies a function to items; also gets their name and number.
MapItems = Callable[[Callable[[Any], Any], Iterable[Any], str, int], Iterable[Any]]


@dataclass(frozen=True, slots=True)
class TileWork:
    """Where tiles are computed, and who hears of it; by default in this process and in silence."""

    executor: Executor = field(default_factory=SerialExecutor)
    reporter: ProgressReporter | None = None
    scratch: Path | None = None  # A temporary folder that all workers can use

    def here(self) -> TileWork:
        """The same in this process."""
        return TileWork(SerialExecutor(), self.reporter, self.scratch)

    def map(self, function: Callable[[Item], Result], items: Iterable[Item], label: str) -> Iterator[Result]:
        """Applies a function to each item; the results keep their order."""
        return self.map_each(function, items, label)

    def map_each(self, *arguments: Any, **options: Any) -> Iterator[Any]:
        """As `Work.map_each`, which the rasters call."""
        return Work(self.executor, self.reporter, self.scratch).map_each(*arguments, **options)


def fuse_flight(
    scene: FusionInputs, depths: Sequence[Path], limits: FusionLimits, folders: FusionFolders, run: MapItems
) -> tuple[list[TileFile], FusionCounts, list[DepthObservations]]:
    """As `fuse_depths`."""

    def map_each(function: Callable[[Any], Any], items: Iterable[Any], label: str, total: int) -> Iterable[Any]:
        return run(function, items, label, total)

    work = SimpleNamespace(map_each=map_each)
    return fuse_depths(scene, depths, limits, folders, cast("Work", work))


def build_return_store(
    context_map: Callable[..., Iterator[Any]],
    local: LidarSurvey,
    centres_in_enu_m: Floats,
    max_range_m: float,
    folder: Path,
    focal_px: float,
) -> ReturnStore:
    """As `store_returns`; `context_map` is like `Work.map`."""
    work = cast("Work", SimpleNamespace(map=context_map))
    return store_returns(work, local, centres_in_enu_m, max_range_m, folder, focal_px)


def orient_frames(
    context: Context, frames: pa.Table, cameras: pa.Table, root: str, origin: EnuFrame | None, problems: Sequence[str]
) -> OrientedTables:
    """As `orient_tables`, for the photos below `root` and those that the stage has extracted."""
    images = image_files(frames, root, context.output_path("images"), context.cache)
    return orient_tables(context, frames, cameras, images, origin, problems)
