"""Errors by class and the confusion matrix, on strips whose errors are planted."""

import numpy as np
import pytest

from epitransfer.pipeline.score.class_scores import class_metrics, sample_class_errors, summarize_classes
from epitransfer.pipeline.score.cloud_comparison import PointCloud
from epitransfer.pipeline.score.lidar_depth import HeightField
from epitransfer.pipeline.score.reference import NearbyReturns

# A road, a field, a roof and a wood: their classes and heights in the LiDAR.
CLASSES, HEIGHTS_M = np.array([2, 2, 6, 5]), np.array([0.0, 0.0, 6.0, 12.0])


def strips(step_m):
    """Places (n, 3) on four strips of 100 m², with gaps between them; and the number of each one's strip."""
    xy = np.mgrid[step_m / 2 : 10 : step_m, step_m / 2 : 10 : step_m].reshape(2, -1).T
    strip = np.repeat(np.arange(4), len(xy))
    return np.column_stack([np.tile(xy, (4, 1)) + np.outer(strip, [15.0, 0.0]), HEIGHTS_M[strip]]), strip


def score(errors_m, ours=CLASSES, theirs=CLASSES, *, has_own_classes=True):
    returns, strip = strips(0.25)
    near = NearbyReturns(returns, 0.25, HeightField.from_points(returns, 0.25), 100.0, classes=theirs[strip])
    p, strip = strips(1.0)
    p[:, 2] += np.take(errors_m, strip)
    labels = np.column_stack([np.take(ours, strip), strip % 2])
    sample = sample_class_errors(PointCloud(p, np.zeros((len(p), 3, 3)), True, None, labels), near)
    return class_metrics([sample] if sample else [], has_own_classes=has_own_classes)


def test_a_crop_that_has_grown_explains_the_error():
    found = score([0.03, 0.8, -0.05, 0.4])
    medians_m = [found[name]["median_m"] for name in ("green_ground", "buildings", "vegetation")]
    assert medians_m == pytest.approx([0.8, -0.05, 0.4], abs=1e-5)
    assert found["ground"]["rms_m"] == pytest.approx(np.hypot(0.03, 0.8) / np.sqrt(2.0), abs=1e-5)
    assert (found["ground"]["n"], found["all"]["n"], found["vegetation_explains"]) == (200, 400, True)
    assert "vegetation explains most of the error: 0.45 m with it, 0.04 m without" in summarize_classes(found)


def test_a_shift_of_the_whole_map_is_not_blamed_on_vegetation():
    found = score([0.5, 0.6, 0.5, 0.6])
    assert not found["vegetation_explains"]
    assert "explains" not in summarize_classes(found)


def test_the_confusion_matrix_has_a_row_for_each_class_of_the_lidar():
    assert score(np.zeros(4), ours=[2, 3, 6, 6])["confusion"] == {
        "classes": [2, 3, 5, 6],
        "counts": [[100, 100, 0, 0], [0, 0, 0, 0], [0, 0, 0, 100], [0, 0, 0, 100]],
        "compared_share": 1.0,
        "agreement": 0.5,
    }


def test_classes_are_compared_only_where_the_publisher_has_classified():
    # A road is ground; the field is overlap, and the wood unclassified.
    found = score(np.zeros(4), theirs=np.array([11, 12, 6, 1]))
    assert (found["confusion"]["agreement"], found["confusion"]["compared_share"]) == (1.0, 0.5)
    assert found["ground"]["n"] == 100
    assert summarize_classes(found).endswith("100% of the classes agree where the LiDAR has one")
    assert score(np.zeros(4), ours=[2, 2, 5, 5], theirs=np.array([20, 1, 6, 1]))["confusion"]["agreement"] == 0.5


def test_either_side_may_lack_classes():
    found = score(np.zeros(4), theirs=np.array([2, 2, 1, 1]), has_own_classes=False)
    assert (found["confusion"], found["buildings"]["n"], found["buildings"]["rms_m"]) == (None, 0, None)
    assert summarize_classes(score(np.zeros(4), theirs=np.zeros(4, int))) == ""
