"""The released functions of the orientation and of the refinement of a pair that no run uses."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations
from pathlib import Path

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from pipeline._released import neighbour_checks, photo_attitudes
from pipeline._released.orientation import (
    Alignment,
    MatchedRays,
    Reconstruction,
    align,
    average_rotations,
    compose_errors,
    compose_vectors,
    fit_minimal_samples,
    homography_errors,
    measure_pair,
)
from pipeline._released.second_pass import join_left_over
from pipeline.flight import Flight
from pipeline.geometry.arrays import Floats
from pipeline.geometry.matches import MatchRays
from pipeline.geometry.pair_fit import RelativePosePrior
from pipeline.geometry.poses import MeasuredPose
from pipeline.geometry.rotations import enu_from_cam, rotation_from_vector, vector_from_rotation
from pipeline.georeferencing.ingest_tables import IngestTables, build_tables
from pipeline.georeferencing.log_streams import Mount
from pipeline.images.image_files import image_files
from pipeline.orientation.links import Link, unit_vectors
from pipeline.orientation.view_graph import ViewGraph
from pipeline.readers.photos.photo_records import PhotoRecord, read_photo
from pipeline.simulation.flight import Trajectory
from tests.support.ingesting import Recorder
from tests.support.scenes.survey_orientation import COMMON, OWN, true_poses

DOWN = enu_from_cam(0.0, -0.5 * np.pi, 0.0)
REF, SRC = (MeasuredPose(DOWN, np.array([east, 0.0, 50.0]), OWN, COMMON) for east in (0.0, 8.0))
GROUND = np.random.default_rng(0).uniform((-15.0, -15.0, 0.0), (20.0, 15.0, 0.0), (100, 3))
IN_REF, IN_SRC = ((GROUND - pose.centre) @ DOWN for pose in (REF, SRC))


@pytest.mark.costly
def test_the_released_functions_still_orient_and_check_photos(survey: tuple[Path, Trajectory]) -> None:
    root, context = str(survey[0]), Recorder()
    records = [read_photo(str(photo)) for photo in sorted(survey[0].iterdir())]

    def build(some: list[PhotoRecord]) -> IngestTables:
        return build_tables(some, [], root=root, height_datum="auto", geoid=None)

    bare = [replace(record, attitude=None, pose_problem="no attitude") for record in records]
    found = build(photo_attitudes.find_missing_attitudes(context, bare, build, root))
    frames, scene = neighbour_checks.compare_neighbours(context, found.frames, found.cameras, root, Mount(None))
    assert all(frames.column("usable").to_pylist())
    assert scene["above_ground_m"] == pytest.approx(80.0, rel=0.1)
    images = image_files(frames, root, context.scratch, context.cache)
    flight = Flight.from_tables({"frames": frames, "cameras": found.cameras}, images)
    (part,) = photo_attitudes.reconstruct(context, flight, list(images))
    assert np.abs(part.rotations - survey[1].rotation_enu_from_cam).max() < 0.02


def strip(yaw_deg: float, count: int = 12) -> tuple[Reconstruction, Floats, Floats]:
    """A straight flight to the north with a camera that looks down; yaw 0 is the usual one, image top forward."""
    rng = np.random.default_rng(1)
    places = np.column_stack([np.zeros(count), 10.0 * np.arange(count), np.full(count, 60.0)])
    rotations = np.tile(enu_from_cam(np.radians(yaw_deg), np.radians(-90.0), 0.0), (count, 1, 1))
    turned = rotation_from_vector(np.array([0.4, -1.9, 0.8]))
    part = Reconstruction(np.arange(count), 0.1 * places @ turned.T, turned @ rotations)
    return part, places + rng.normal(0.0, 0.05, places.shape), rotations


def test_a_level_camera_gives_the_rotation_about_a_single_strip() -> None:
    part, positions, rotations = strip(0.0)
    found = align(part, positions, 0.3)
    assert isinstance(found, Alignment)
    errors = np.degrees(vector_from_rotation(found.rotation @ part.rotations @ np.swapaxes(rotations, 1, 2)))
    assert np.max(np.abs(errors)) < 1.0
    # The assumption that the camera is level is worth a few degrees.
    east, north, up = np.degrees(np.sqrt(np.diag(found.covariance)))
    assert 3.0 < north < 6.0
    assert max(east, up) < 1.0


def test_a_single_strip_with_a_camera_turned_to_the_side_is_refused() -> None:
    part, positions, _ = strip(90.0)
    assert "on one line" in str(align(part, positions, 0.3))


def test_one_wrong_position_does_not_turn_the_flight() -> None:
    part, positions, rotations = strip(0.0)
    positions[3] += (40.0, 0.0, 25.0)
    found = align(part, positions, 0.3)
    assert isinstance(found, Alignment)
    errors = np.degrees(vector_from_rotation(found.rotation @ part.rotations @ np.swapaxes(rotations, 1, 2)))
    assert np.max(np.abs(errors)) < 1.0


@pytest.mark.parametrize("seed", range(3))
def test_wrong_links_turn_no_photo_even_if_they_are_the_strongest(seed: int) -> None:
    truth, rng = np.array([pose.rotation for pose in true_poses().values()]), np.random.default_rng(seed)
    ends = np.array([(ref, src) for src, ref in combinations(range(len(truth)), 2) if ref - src < 6])
    pixels = np.empty((0, 2), np.float32)
    links = [Link(ref, src, pixels, pixels, 100, truth[ref].T @ truth[src], np.ones(3), 0.1) for ref, src in ends]
    for row in rng.choice(len(links), len(links) // 12, replace=False):
        turn = Rotation.from_rotvec(rng.normal(0.0, 0.6, 3)).as_matrix()
        links[row] = replace(links[row], ref_from_src=turn @ links[row].ref_from_src, n_matches=500)
    off = truth[0] @ average_rotations(ends, links) @ truth.swapaxes(1, 2)
    assert np.degrees(Rotation.from_matrix(off).magnitude()).max() < 0.2


def test_matched_rays_give_the_height_above_ground() -> None:
    found = measure_pair(MatchedRays(unit_vectors(IN_REF), unit_vectors(IN_SRC), REF, SRC))
    assert (found.below_m, found.level_share) == pytest.approx((50.0, 1.0))


def test_samples_and_the_homography_find_the_error_of_a_logged_pose() -> None:
    rays = MatchRays(IN_REF / IN_REF[:, 2:], IN_SRC / IN_SRC[:, 2:], np.tile([1e-10, 0.0, 1e-10], (len(GROUND), 1)))
    error, sigmas = np.array([0.01, 0.0, -0.02, 0.0, 0.0, 0.0]), np.repeat([0.02, 0.3], 3)
    logged = rotation_from_vector(-error[:3]), np.array([8.0, 0.0, 0.0])
    prior = RelativePosePrior(*logged, np.diag(sigmas**-2.0), np.diag(sigmas))
    for found in (homography_errors(rays, prior), fit_minimal_samples(rays, prior, np.arange(40)[None], 1.0)):
        assert found == pytest.approx(error[None], abs=0.002)
    assert compose_errors(error, -error) == pytest.approx(np.zeros(6), abs=1e-12)


@pytest.mark.costly
def test_the_second_pass_links_a_photo_that_is_left_over(survey):
    root, context = str(survey[0]), Recorder()
    records = [read_photo(str(photo)) for photo in sorted(survey[0].iterdir())[:3]]
    found = build_tables(records, [], root=root, height_datum="auto", geoid=None)
    images = image_files(found.frames, root, context.scratch, context.cache)
    graph = ViewGraph.of(context, Flight.from_tables({"frames": found.frames, "cameras": found.cameras}, images))
    graph.link_in_sequence()
    graph.link_neighbours()
    graph.links = {(1, 0): graph.links[1, 0]}
    assert join_left_over(graph, np.array([0, 0, 1]), np.array([True, True, False]))
    assert (2, 1) in graph.links


def test_composed_vectors_are_the_product_of_the_rotations() -> None:
    second, first = np.random.default_rng(0).normal(0.0, 2.0, (2, 50, 3))
    expected = Rotation.from_rotvec(second) * Rotation.from_rotvec(first)
    assert compose_vectors(second, first) == pytest.approx(expected.as_rotvec())
