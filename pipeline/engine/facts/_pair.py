"""The facts of `pair`."""

from __future__ import annotations

from pipeline.engine.facts._records import Facts, StageFacts


class Distances(Facts):
    """The distances that fit a flight; see `flight_distances`. Format 1 has only the last two."""

    scene_m: float | None = None
    baseline_m: tuple[float, float] | None = None
    nearest_m: float
    farthest_m: float


class PairFacts(StageFacts):
    """Where the scene is."""

    stage = "pair"
    nulls = ("ground_height_m",)

    assumed_above_ground_m: float | None = None  # only if neither log nor photos tell the height
    distances: Distances | None = None
    ground_height_m: float | None = None  # None without level ground
    forward_motion: bool | None = None
