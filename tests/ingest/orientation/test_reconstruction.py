"""Tracks, filters and resection on photos whose matches are projections of known points."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import FirstPose, Flight, ImageFile
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose, MeasuredPose
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.orientation.guided_matching import PredictedPair, match_guided
from epitransfer.pipeline.ingest.orientation.links import LinkedPhoto, link_by_poses
from epitransfer.pipeline.ingest.orientation.model_checks import cut_hinges, filter_links, measure_unfit_share
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES
from epitransfer.pipeline.ingest.orientation.reconstruction import Reconstruction
from epitransfer.pipeline.ingest.orientation.resection import resect_photos
from epitransfer.pipeline.ingest.orientation.tracks import NumberedFeatures
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph
from epitransfer.pipeline.match.features import Features
from tests.support.scenes.survey_orientation import COMMON, OWN

LENS = Camera("pinhole", 640, 480, 500.0, 500.0, 319.5, 239.5)
COUNT, HEIGHT_M, BASE_M = 6, 30.0, 7.0
POINTS = np.random.default_rng(0).uniform((-20.0, -14.0, 0.0), (55.0, 14.0, 2.0), (900, 3))
TRUTH = [
    FirstPose(enu_from_cam(0.02 * k, -0.5 * np.pi, 0.0), np.array([BASE_M * k, 0.3 * (k % 2), HEIGHT_M]), LENS, 29.0)
    for k in range(COUNT)
]
PIXELS = [LENS.project((POINTS - pose.centre) @ pose.rotation) for pose in TRUTH]
_UNKNOWN = MeasuredPose(np.full((3, 3), np.nan), np.full(3, np.nan), OWN, COMMON)
NAMES = [str(k) for k in range(COUNT)]
LOG = Flight(
    dict.fromkeys(NAMES),
    dict.fromkeys(NAMES, LENS),
    dict.fromkeys(NAMES, _UNKNOWN),
    images=dict.fromkeys(NAMES, ImageFile("", "")),
)


def photo(k, pose=None):
    return LinkedPhoto(k, ImageFile("", ""), LENS, pose or TRUTH[k])


def link(ref, src, rows=slice(None), src_pose=None):
    """With `src_pose`, the matches are those of a photo from there: false, but they fit a relative orientation."""
    pose = src_pose or TRUTH[src]
    ref_px, src_px = PIXELS[ref][rows], LENS.project((POINTS[rows] - pose.centre) @ pose.rotation)
    seen = LENS.contains(ref_px) & LENS.contains(src_px)
    return link_by_poses(photo(ref), photo(src, pose), ref_px[seen], src_px[seen])


def model_of(links, poses=TRUTH):
    return Reconstruction(LOG, dict(enumerate(poses)), [], {}).with_links(links)


CHAIN = [link(k, k - 1) for k in range(1, COUNT)]


def test_a_point_has_one_feature_in_each_photo_and_one_track_at_its_place():
    tracks = model_of(CHAIN).tracks
    seen = np.array([LENS.contains(pixels) for pixels in PIXELS])
    is_matched = seen[1:] & seen[:-1]
    assert tracks.track.max() + 1 == np.count_nonzero(is_matched.any(axis=0))
    assert np.sort(tracks.points[:, 0]) == pytest.approx(np.sort(POINTS[is_matched.any(axis=0), 0]), abs=1e-3)
    assert tracks.is_checked.any()
    assert np.array_equal(tracks.agrees, tracks.is_checked)


def test_small_and_large_features_of_one_blob_get_one_number():
    again = replace(CHAIN[0], ref_px=CHAIN[0].ref_px + 0.2, src_px=CHAIN[0].src_px - 0.2)
    first, second = NumberedFeatures.of([CHAIN[0], again]).of_links
    assert np.mean(first == second) > 0.99


def test_a_photo_at_a_wrong_distance_along_its_baseline_is_left_out():
    """Its rays meet those of its neighbour, so only a third photo shows the error."""
    wrong = replace(TRUTH[5], centre=TRUTH[4].centre + 1.5 * (TRUTH[5].centre - TRUTH[4].centre))
    model = model_of(CHAIN, [*TRUTH[:5], wrong])
    assert 5 not in filter_links(model, CHAIN, ALL_RULES).poses
    assert len(filter_links(model, CHAIN, replace(ALL_RULES, least_agreeing_share=0.0)).poses) == COUNT
    assert len(filter_links(model_of(CHAIN), CHAIN, ALL_RULES).links) == len(CHAIN)


def test_links_that_are_a_row_off_count_as_contradictions():
    false = [
        link(k, k - 2, src_pose=replace(TRUTH[k - 2], centre=TRUTH[k].centre + np.array([0, 5, 0]))) for k in (2, 3, 4)
    ]
    assert measure_unfit_share(model_of(CHAIN), [*CHAIN, *false], ALL_RULES) == pytest.approx(3 / 8)


def join(model, links):
    return resect_photos(ViewGraph.of(Work(), LOG), model, links)


def test_a_smaller_part_in_another_frame_is_moved_to_the_larger_one():
    turn = enu_from_cam(1.0, 0.4, 0.2)
    moved = [
        replace(one, rotation=turn @ one.rotation, centre=3.0 * turn @ one.centre, distance_m=87.0) for one in TRUTH
    ]
    joined = join(model_of([*CHAIN[:3], CHAIN[4]], [*TRUTH[:4], *moved[4:]]), CHAIN)
    assert not np.ptp(joined.parts)
    for k in (4, 5):
        assert joined.poses[k].centre == pytest.approx(TRUTH[k].centre, abs=0.15)
        assert joined.poses[k].rotation == pytest.approx(TRUTH[k].rotation, abs=0.01)


def test_a_link_without_shared_points_gets_its_length_from_the_depth_of_the_scene():
    own = [link(k, k - 1, slice(0, 450)) for k in range(1, 5)]
    joint = link(5, 4, slice(450, None))
    far = replace(TRUTH[5], centre=TRUTH[4].centre + 2.0 * (TRUTH[5].centre - TRUTH[4].centre))
    cut = cut_hinges(model_of([*own, joint], [*TRUTH[:5], far]))
    assert 5 not in cut.poses
    assert join(cut, [joint]).poses[5].centre == pytest.approx(TRUTH[5].centre, abs=0.2)


def test_a_few_matches_on_one_small_object_join_nothing():
    model = model_of([link(k, k - 1, slice(0, 450)) for k in range(1, 5)])
    for width_m, is_joined in ((2.0, False), (14.0, True)):
        points = np.random.default_rng(3).uniform(0.0, (width_m, width_m, 1.0), (30, 3)) + np.array([24.0, -7.0, 0.0])
        pixels = (LENS.project((points - TRUTH[k].centre) @ TRUTH[k].rotation) for k in (5, 4))
        assert (5 in join(model, [link_by_poses(photo(5), photo(4), *pixels)]).poses) == is_joined


def features(pixels, descriptors):
    return Features(pixels, descriptors, np.ones(len(pixels), np.float32), np.ones(len(pixels), np.float32))


def guide(poses):
    ties = np.column_stack([PIXELS[1], HEIGHT_M - POINTS[:, 2]])[LENS.contains(PIXELS[1])]
    return PredictedPair(photo(1), photo(0, poses), ties)


def test_guided_matching_tells_equal_features_apart_by_their_places():
    rng = np.random.default_rng(1)
    # Each descriptor occurs nine times, so none passes a ratio test in the whole image.
    descriptors = np.tile(rng.integers(0, 256, (100, 72), np.uint8), (9, 1))
    off = CameraPose(TRUTH[0].rotation, TRUTH[0].centre + np.array([0.5, -0.4, 0.0]))
    in_ref, in_src, _ = match_guided(guide(off), features(PIXELS[1], descriptors), features(PIXELS[0], descriptors))
    assert np.array_equal(in_ref, in_src)
    assert len(in_ref) > 0.7 * np.count_nonzero(LENS.contains(PIXELS[0]) & LENS.contains(PIXELS[1]))


def test_guided_matching_invents_no_overlap():
    rng = np.random.default_rng(2)
    ref, src = (
        features(rng.uniform(0, (640, 480), (1500, 2)), rng.integers(0, 256, (1500, 72), np.uint8)) for _ in "ab"
    )
    assert len(match_guided(guide(TRUTH[0]), ref, src)[0]) < 8
