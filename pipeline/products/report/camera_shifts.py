"""The adjusted camera positions against the logged ones."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.core.geodesy.map_datum import MapDatum
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.products.rasters.grid import round_up
from epitransfer.pipeline.products.report.run_data import RunData

# The usual shift is drawn about this long, as a share of the flight's width.
_DRAWN_SHARE = 0.03


@dataclass(frozen=True, slots=True)
class CameraShifts:
    """Of the n photos that were adjusted, and have a logged position."""

    frames: Sequence[str]
    adjusted_m: Floats  # (n, 3) ENU
    shift_m: Floats  # (n, 3) adjusted minus logged
    n_others: int  # usable photos whose position is not from the log, or was not adjusted
    datum_offset_m: float | None = None  # removed from the heights, if the log has another zero than the map

    @classmethod
    def of(cls, run: RunData) -> CameraShifts | None:
        """None without such photos. A model that was placed as a whole keeps no logged position in its frames."""
        if run.recorded.ingest.placement:
            return None
        replaced = set(run.frames.filter(run.frames["position_replaced"])["frame_id"].to_pylist())
        refined = run.poses.filter(run.poses["refined"])["frame_id"].to_pylist()
        frames = [name for name in refined if name not in replaced]
        if not frames:
            return None
        adjusted_m = np.array([run.flight.refined_poses[name].centre for name in frames])
        logged_m = np.array([run.flight.logged_poses[name].centre for name in frames])
        shift_m = adjusted_m - logged_m
        offset_m = float(shift_m[:, 2].mean()) if _has_other_zero(run.recorded) else None
        shift_m[:, 2] -= offset_m or 0.0
        return cls(frames, adjusted_m, shift_m, run.poses.num_rows - len(frames), offset_m)

    @property
    def magnification(self) -> float:
        """The round factor at which the shifts in plan can be seen on a map."""
        usual_m = float(np.quantile(np.linalg.norm(self.shift_m[:, :2], axis=1), 0.9))
        width_m = float(np.ptp(self.adjusted_m[:, :2], axis=0).max())
        return round_up(max(_DRAWN_SHARE * width_m / usual_m, 1.0)) if usual_m else 1.0

    @property
    def lines_m(self) -> Floats:
        """(2, n, 3) from each adjusted position towards the logged one, magnified, in plan."""
        return np.stack([self.adjusted_m, self.adjusted_m - self.magnification * self.shift_m * (1.0, 1.0, 0.0)])

    @property
    def caption(self) -> str:
        """How to read these lines."""
        return f"Dots are adjusted cameras. Their lines point to the logged positions, at {self.magnification:g} : 1."


def _has_other_zero(facts: RunFacts) -> bool:
    """Whether control points or a reference gave the map heights that those of the log cannot be converted to."""
    datum = facts.refine.map_datum
    if datum is None:
        return False
    return bool(facts.refine.site_grid) or datum.frame_heights != MapDatum.from_facts(facts.ingest).frame_heights
