"""How long a run will take, and how much of the disk it needs."""

from __future__ import annotations

import io
import time
from collections.abc import Iterable
from dataclasses import dataclass

# CPU seconds per photo, and more per megapixel, on a core for which `measure_slowness` is 1.
# From the real flights; `python -m benchmarks.speed.estimates` compares them.
_STAGE_SECONDS = {
    "ingest": (0.07, 0.009),
    "pair": (0.001, 0.0),
    "match": (0.055, 0.004),
    "refine": (0.04, 0.0),
    "depth": (0.014, 0.0),
    "fuse": (0.03, 0.0),
    "dense": (0.5, 0.045),
    "score": (0.1, 0.0),
    "sensitivity": (0.2, 0.0),
    "report": (0.01, 0.0),
    "export orthophoto": (0.06, 0.02),
    "export surface": (0.17, 0.0),
    "export terrain": (0.045, 0.0),
    "export classes": (0.04, 0.0),
    "export dense": (0.04, 0.0),
    "export mesh": (0.23, 0.014),
    "export webmap": (0.05, 0.005),
}
# The steps of the products that need others, or take about as long. The rest takes little time.
_STEPS = {
    **dict.fromkeys(("bands", "index", "temperature", "report"), ("orthophoto",)),
    "contours": ("terrain",),
    "heights": ("terrain",),
    **dict.fromkeys(("points", "classes", "buildings"), ("terrain", "classes")),
    "dense": ("terrain", "classes", "dense"),
    "webmap": ("terrain", "classes", "orthophoto", "mesh", "webmap"),
}
_STAGE_START_S = 0.3
_SERIAL_SHARE = 0.15
_PROBE_S = 0.027  # What the probe of `measure_slowness` takes on that core
# Megabytes per photo, and more per megapixel, while the run folder is largest.
_SPARSE_MB = 1.7, 0.15
# The same for a dense run with all products and their files, and what these take for any number of photos.
_CHAIN_MB, _CHAIN_START_MB = (12.9, 0.66), 150.0
# What `dense` holds per megapixel of a depth map while it works, and the megapixels of the map of a large photo.
_DENSE_MB, _MAP_MEGAPIXELS = 22.0, 1.35
# The estimate of the remaining time trusts the table as much as 3 seconds of the run.
_PRIOR_S = 3.0


def list_export_steps(products: Iterable[str], *, dense: bool) -> list[str]:
    """The names for `Workload.seconds`. From sparse points, only an orthophoto takes long."""
    needed = {step for one in products for step in _STEPS.get(one, (one,))}
    slow = needed if dense else needed & {"orthophoto"}
    return [step for one in sorted(slow) if (step := f"export {one}") in _STAGE_SECONDS]


@dataclass(frozen=True, slots=True)
class Workload:
    """The size of a flight, and the processes that share it."""

    photos: int
    megapixels: float = 12.0  # of one photo
    jobs: int = 1

    def seconds(self, stage: str) -> float:
        """The wall time of a stage or an export, on the cores of the table."""
        per_photo, per_megapixel = _STAGE_SECONDS.get(stage) or _STAGE_SECONDS[f"export {stage}"]
        share = _SERIAL_SHARE + (1.0 - _SERIAL_SHARE) / self.jobs
        return _STAGE_START_S + share * self.photos * (per_photo + per_megapixel * self.megapixels)

    def megabytes(self, *, dense: bool) -> float:
        """The largest size of the run folder."""
        maps_mb = self.photos * _DENSE_MB * min(self.megapixels, _MAP_MEGAPIXELS)
        return self._scale(_SPARSE_MB) + (maps_mb if dense else 0.0)

    def chain_megabytes(self) -> float:
        """The largest size of a run folder with dense points, all products and their files."""
        return _CHAIN_START_MB + max(self._scale(_CHAIN_MB), self.megabytes(dense=True))

    def _scale(self, megabytes: tuple[float, float]) -> float:
        per_photo, per_megapixel = megabytes
        return self.photos * (per_photo + per_megapixel * self.megapixels)


def measure_slowness() -> float:
    """How many times as long this machine takes as that of the table; the test takes less than a second."""
    import numpy as np  # noqa: PLC0415 - a run needs neither for its progress
    from PIL import Image  # noqa: PLC0415

    pixels, times_s = np.random.default_rng(0).integers(0, 256, (600, 800, 3), np.uint8), []
    for _ in range(3):
        began, stream = time.thread_time(), io.BytesIO()
        Image.fromarray(pixels).save(stream, "JPEG")
        for row in np.asarray(Image.open(stream), np.float64):
            np.linalg.norm(row - row.mean(axis=0), axis=1)
        times_s.append(time.thread_time() - began)
    return float(np.median(times_s)) / _PROBE_S


class RunForecast:
    """The remaining time of a run: that of the table, at the pace of the stages so far."""

    def __init__(self, workload: Workload) -> None:
        self.workload = workload
        self._finished: dict[str, float] = {}

    def finish(self, stage: str, seconds: float) -> None:
        """Takes note of a stage that ran."""
        self._finished[stage] = seconds

    def remaining_s(self, stage: str, later: Iterable[str], elapsed_s: float, step_left_s: float) -> float | None:
        """During a stage, whose present step needs at least `step_left_s`; None until the photos are counted."""
        if not self.workload.photos:
            return None
        # Another stage may finish meanwhile.
        finished = self._finished.copy()
        spent_s = _PRIOR_S + sum(finished.values())
        planned_s = _PRIOR_S + sum(map(self.workload.seconds, finished))
        own_s = self.workload.seconds(stage)
        left_s = max(own_s * spent_s / planned_s - elapsed_s, step_left_s)
        pace = (spent_s + elapsed_s + left_s) / (planned_s + own_s)
        return left_s + pace * sum(map(self.workload.seconds, later))
