"""The facts of `pair`."""

from __future__ import annotations

from epitransfer.pipeline.core.facts.records import Facts, StageFacts, require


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
    baseline_limits_m: tuple[float, float] | None = None  # those that the pairs were held to
    ground_height_m: float | None = None  # None without level ground
    forward_motion: bool | None = None
    # By frame, of those that are much nearer to the scene than most, or much farther: their range over `farthest_m`.
    range_factors: dict[str, float] | None = None

    @property
    def farthest_m(self) -> float:
        """The range of the farthest frame."""
        return require(self.distances).farthest_m * max([1.0, *(self.range_factors or {}).values()])
