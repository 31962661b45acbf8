"""The difference between the zeros of the heights of a map and of a survey, and its likely cause."""

from __future__ import annotations

from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL, Geoid, is_orthometric, parse_height_datum
from epitransfer.pipeline.refine.control.limits import OUTLIER_SIGMAS
from epitransfer.pipeline.score.lidar_store import LidarSurvey
from epitransfer.pipeline.score.metrics import GROSS_SHARE

# Barometers and plain GNSS are some metres off. So smaller differences need no other cause.
_RECEIVER_M = 5.0


def hides_errors(above_m: float, sigma_m: float, distance_m: float) -> bool:
    """Whether a map, whose height has this sigma, lies so far above a survey that the scores would show only that."""
    # With a larger share of the distance, every depth would be a gross error.
    return abs(above_m) > min(max(_RECEIVER_M, OUTLIER_SIGMAS * sigma_m), GROSS_SHARE * distance_m)


def explain_gap(above_m: float, survey: LidarSurvey, log_setting: str | None) -> str:
    """The likely cause, as a part of a sentence. `log_setting` is `ingest.height_datum`; None for a tied map."""
    transform = next(iter(survey.transforms().values()))
    if abs(above_m) < _RECEIVER_M or not isinstance(transform, CrsTransform):
        return "the error of the drone's receiver"
    geoid = transform.geoids[0] if transform.geoids else Geoid.from_setting(None, "egm96")
    undulation_m = float(geoid.undulation(transform.frame.latitude_deg, transform.frame.longitude_deg))
    # Each with its datum, and by how much its heights would be too high.
    suspects = {"score.lidar_height_datum": (transform.crs_datum, -above_m)}
    if log_setting and log_setting != "auto":
        suspects["ingest.height_datum"] = parse_height_datum(log_setting), above_m
    settings = []
    for key, (datum, too_high_m) in suspects.items():
        other, expected_m = (ELLIPSOIDAL, undulation_m) if is_orthometric(datum) else (geoid.datum, -undulation_m)
        if abs(too_high_m - expected_m) < _RECEIVER_M:
            settings.append(f"--set {key}={other}")
    if settings:
        return (
            f"a wrong height datum of the flight, its base station or the tiles: the geoid height is {undulation_m:.1f}"
            f" m. If that datum is the true one, use {' or '.join(settings)}"
        )
    if log_setting:
        return "the logged heights, which are often that far off without RTK; then set ingest.height_datum=unknown"
    return "a wrong height datum or unit of the control or of the tiles"
