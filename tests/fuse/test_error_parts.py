"""The three parts of the errors in the points of a run, and what the run says of them."""

import numpy as np
import pytest

from epitransfer.pipeline.core.facts import FuseFacts, PartDatum, RunFacts, SeparateParts
from epitransfer.pipeline.core.flight_label import FlightLabel
from epitransfer.pipeline.core.geodesy.enu import IdentityTransform
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.fuse.error_parts import sample_points, summarize_errors
from epitransfer.pipeline.fuse.map_parts import describe_parts
from epitransfer.pipeline.quality.remarks import find_loose_piece
from tests.support.files.point_files import synthetic_columns, write_points
from tests.support.truth.error_parts import list_moves, measure_parts
from tests.support.truth.true_points import list_true_points


def test_the_parts_add_up_and_fit_the_true_errors(small_flight, small_run):
    points, true = list_true_points(small_flight, small_run)
    datum, xyz = PointDataset(small_run / "points").datum, points[["x", "y", "z"]].to_numpy()
    assert points.sigma_shape_m.between(points.sigma_local_m, points.sigma_z_m).all()
    moves = list_moves(xyz - datum.centre)[:, 2]
    whole_m2 = np.sum(moves @ datum.covariance * moves, axis=1) + points.sigma_shape_m**2
    assert np.median(whole_m2 / points.sigma_z_m**2) == pytest.approx(1.0, abs=0.05)
    parts = measure_parts(points, xyz - true, datum)
    assert 0.55 < np.mean(np.abs(parts["local"]) < 1.0) < 0.8
    # One flight is only a few samples of its shape, and one of its datum.
    assert 0.55 < np.mean(np.abs(parts["shape"]) < 1.0) < 0.9
    assert np.abs(parts["datum"]).max() < 3.5


@pytest.mark.parametrize(("local_m", "is_loose"), [(0.03, True), (0.6, False)])
def test_loose_ground_is_named_but_noisy_ground_is_not(tmp_path, local_m, is_loose):
    columns = synthetic_columns(4000)
    of_photo = columns["frame_id"] == "DJI_0007"
    columns["sigma_shape_m"][of_photo], columns["sigma_local_m"][of_photo] = 0.7, local_m
    write_points(tmp_path / "points", columns)
    points = PointDataset(tmp_path / "points")
    points.label = FlightLabel("", "", {}, (), {"centre": points.middle, "covariance": np.diag([4.0] * 3 + [0.0] * 4)})
    found = summarize_errors(points, sample_points(points))
    assert (found.shared_m, found.shape_m) == pytest.approx((2.0, np.median(columns["sigma_shape_m"])))
    told = find_loose_piece(RunFacts(fuse=FuseFacts(accuracy=found))) or ""
    assert ("the ground of DJI_0007 may be 0.70 m off" in told) == is_loose


@pytest.mark.parametrize(("share", "scale"), [(0.0, 0.002), (0.02, 0.002), (0.3, 4.4)])
@pytest.mark.parametrize("has_most_matches", [False, True])
def test_a_part_decides_the_scale_only_if_it_gives_many_points(tmp_path, share, scale, has_most_matches):
    """Photos from the ground, before the take-off, have many matches with each other, but give no points."""
    columns = synthetic_columns(4000)
    columns["frame_id"] = np.where(np.arange(4000) < 4000 * share, "ground", "air")
    write_points(tmp_path / "points", columns)
    points = PointDataset(tmp_path / "points")
    points.label = FlightLabel("", "", {}, (), {"centre": points.middle, "covariance": np.diag([1e-6] * 7)})
    air, ground = PartDatum(scale=0.002, tilt_rad=0.001), PartDatum(scale=4.4, tilt_rad=0.2)
    if has_most_matches:
        separate = SeparateParts(further_frames=[["air"]], datums=[ground, air])
    else:
        separate = SeparateParts(further_frames=[["ground"]], datums=[air, ground])

    sample = sample_points(points)
    assert summarize_errors(points, sample, separate).scale == scale
    parts = describe_parts(sample, separate, IdentityTransform())
    assert [part.datum for part in parts if part.datum] == ([air, ground] if share > 0.05 else [air])
