"""Coarse poses of linked photos, from their relative poses and the logged positions.

To find positions from the photos alone, COLMAP's global mapper needs points that three photos see. The logged
positions also hold strips together that only pairs of photos connect.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from scipy.sparse import csr_matrix
from scipy.sparse.csgraph import breadth_first_order, minimum_spanning_tree

from pipeline.geometry.arrays import Bools, Floats, Ints
from pipeline.geometry.poses import CameraPose
from pipeline.geometry.rotations import cross, skew, vector_from_rotation
from pipeline.orientation.alignment import align_baselines, level_directions
from pipeline.orientation.links import Link
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.view_graph import LEAST_SPREAD, link_ends, scene_distance
from pipeline.refinement.nested_dissection import elimination_order
from pipeline.refinement.sparse_cholesky import LinearSystem

# Of a link's rotation and direction, with a lens that is not calibrated.
_LINK_SIGMA_RAD = np.radians(2.0)
_TILT_SIGMA_RAD = np.radians(15.0)
# The robust scale of the links starts at `_WIDEST` sigmas, and halves with each step, down to that of all other terms.
_WIDEST, _ROBUST_SCALE = 20.0, 2.5
# A false link in the tree turns many photos, and they need many steps to return.
_MOST_STEPS = 40
# A logged baseline contradicts a link if it is off by `_OFF_SHARE` of its length plus `_OFF_SIGMAS` of a position.
_OFF_SHARE, _OFF_SIGMAS = 0.6, 4.0
# A baseline counts as at most this many times as long as its link suggests.
_LONGEST = 5.0


@dataclass(frozen=True, slots=True)
class CoarsePoses:
    """Poses of the n photos of a connected part, good to a few degrees."""

    poses: CameraPose
    fitting: Bools  # (m,) links that agree with them
    misplaced: Bools  # (n,) photos whose logged position contradicts their links
    n_contradicting: int  # Number of links that contradict the logged positions


def fit_coarse_poses(
    links: Sequence[Link], logged: CameraPose, sigma_m: float, options: OrientationOptions = ALL_RULES
) -> CoarsePoses:
    """Fits a connected part to the log. Its links count the photos from 0; logged rotations may be NaN.

    `sigma_m` is that of a logged position against its neighbours.
    """
    ends = link_ends(links)
    ref, src = ends.T
    direction, spread = np.array([link.direction for link in links]), np.array([link.spread for link in links])
    baseline = logged.centre[src] - logged.centre[ref]
    length_m = np.linalg.norm(baseline, axis=1)
    expected_m = spread * scene_distance(links, logged.centre)
    sigma_rad = _LINK_SIGMA_RAD * np.hypot(1.0, 3.0 * LEAST_SPREAD / np.maximum(spread, 1e-4))
    rotation = chain_rotations(ends, links)
    total_rad = np.hypot(sigma_rad, sigma_m / np.maximum(length_m, 1e-6))
    rotation = align_baselines(_rotate(rotation[ref], direction), baseline, total_rad, rotation, logged.rotation)

    def distances_to_log(rotation: Floats) -> Floats:
        along_m = np.minimum(length_m, _LONGEST * expected_m)
        return np.linalg.norm(baseline - along_m[:, None] * _rotate(rotation[ref], direction), axis=1)

    graph = _PoseGraph(
        ends, np.array([link.ref_from_src for link in links]), direction, sigma_rad, logged.centre,
        level_directions(rotation, logged.rotation),
    )  # fmt: skip
    noise_m = max(sigma_m, 0.5 * float(np.median(distances_to_log(rotation))))
    sigmas_m = np.full(len(rotation), noise_m)
    poses, errors = graph.solve(CameraPose(rotation, logged.centre), length_m, sigmas_m)
    excess_m = distances_to_log(poses.rotation) - _OFF_SHARE * length_m
    wrong = excess_m > _OFF_SIGMAS * noise_m
    against, total = np.bincount(ends[wrong].ravel(), minlength=len(rotation)), np.bincount(ends.ravel())
    misplaced = (against > options.misplaced_share * total) & (against > 1)
    loose = misplaced[ends].any(axis=1)
    if misplaced.any() and not loose.all():
        step, centre = expected_m[:, None] * _rotate(poses.rotation[ref], direction), poses.centre.copy()
        for k in np.flatnonzero(misplaced):
            places = (poses.centre[ref] + step)[src == k], (poses.centre[src] - step)[ref == k]
            centre[k] = np.median(np.concatenate(places), axis=0)
        sigmas_m[misplaced] = np.inf
        poses, errors = graph.solve(CameraPose(poses.rotation, centre), np.where(loose, expected_m, length_m), sigmas_m)
    contradicting = int(np.count_nonzero(excess_m > _OFF_SIGMAS * sigma_m))
    return CoarsePoses(poses, errors < options.false_link_sigmas, misplaced, contradicting)


def chain_rotations(ends: Ints, links: Sequence[Link]) -> Floats:
    """(n, 3, 3) rotations to the axes of the first camera, along the tree of the links with the most matches."""
    count, lengths = int(ends.max()) + 1, [1.0 / (1.0 + link.n_matches) for link in links]
    tree = minimum_spanning_tree(csr_matrix((lengths, tuple(ends.T)), (count, count)))
    order, parent = breadth_first_order(tree, 0, directed=False)
    steps = {(ref, src): link.ref_from_src for (ref, src), link in zip(ends.tolist(), links, strict=True)}
    steps |= {(src, ref): step.T for (ref, src), step in steps.items()}
    rotation = np.tile(np.eye(3), (count, 1, 1))
    for photo in order[1:].tolist():
        rotation[photo] = rotation[parent[photo]] @ steps[parent[photo], photo]
    return rotation


def _rotate(rotations: Floats, vectors: Floats) -> Floats:
    return np.einsum("nij,nj->ni", rotations, vectors)


@dataclass(frozen=True, slots=True)
class _PoseGraph:
    """The m links of n photos, and their log. It keeps small errors of the links from adding up along a strip."""

    ends: Ints  # (m, 2) ref and src
    ref_from_src: Floats  # (m, 3, 3)
    direction: Floats  # (m, 3)
    sigma_rad: Floats  # (m,) of the direction
    position_m: Floats  # (n, 3) as logged
    level: Floats  # (n, 2, 3) directions on the axes of each camera that are about level; zero if unknown

    def solve(self, poses: CameraPose, length_m: Floats, sigma_m: Floats) -> tuple[CameraPose, Floats]:
        """The poses, and the error (m,) of each link in sigmas, from rough lengths (m,) and position sigmas (n,)."""
        photos, (ref, src) = np.arange(len(sigma_m)), self.ends.T
        order, units = elimination_order(photos, self.ends, len(photos)), dict.fromkeys(photos.tolist(), np.ones(6))
        across_m = self.sigma_rad * length_m + 0.1 * sigma_m.min()
        errors = np.zeros(len(ref))
        for scale in np.maximum(_ROBUST_SCALE, _WIDEST * 0.5 ** np.arange(_MOST_STEPS)):
            system = LinearSystem(units, order)
            way = _rotate(poses.rotation[ref], self.direction)
            along = way[:, :, None] * way[:, None, :]
            # A link says nothing about the length of its baseline.
            whitening = (np.eye(3) - along) / across_m[:, None, None] + along / (length_m + across_m)[:, None, None]
            turn = vector_from_rotation(poses.rotation[ref] @ self.ref_from_src @ poses.rotation[src].swapaxes(1, 2))
            shift = poses.centre[src] - poses.centre[ref] - length_m[:, None] * way
            rows = np.zeros((len(ref), 6, 12))
            rows[:, :3, :3], rows[:, :3, 6:9] = np.eye(3) / _LINK_SIGMA_RAD, -np.eye(3) / _LINK_SIGMA_RAD
            rows[:, 3:, :3] = whitening @ skew(length_m[:, None] * way)
            rows[:, 3:, 3:6], rows[:, 3:, 9:] = -whitening, whitening
            turned = _add_robustly(system, self.ends, rows[:, :3], turn / _LINK_SIGMA_RAD, scale)
            shifted = _add_robustly(system, self.ends, rows[:, 3:], _rotate(whitening, shift), _ROBUST_SCALE)
            # A short link between two noisy positions may still be right.
            errors = np.hypot(turned, shifted * across_m / np.hypot(across_m, sigma_m.min()))
            off = (poses.centre - self.position_m) / sigma_m[:, None]
            _add_robustly(system, photos[:, None], np.eye(6)[3:] / sigma_m[:, None, None], off, _ROBUST_SCALE)
            level = self.level @ poses.rotation.swapaxes(1, 2) / _TILT_SIGMA_RAD
            rows = np.concatenate([cross(level, np.array([0.0, 0.0, 1.0])), np.zeros_like(level)], axis=2)
            _add_robustly(system, photos[:, None], rows, level[:, :, 2], 1.0)
            system.damp(1e-4)
            steps = np.array([*map(system.solve().get, photos.tolist())])
            poses = poses.perturb(steps)
            if scale == _ROBUST_SCALE and np.abs(steps[:, :3]).max() < _LINK_SIGMA_RAD:
                break
        return poses, errors


def _add_robustly(system: LinearSystem, keys: Ints, rows: Floats, residuals: Floats, scale: float) -> Floats:
    """Adds residuals (m, r) in sigmas with Cauchy's weights; returns their lengths."""
    length = np.linalg.norm(residuals, axis=1)
    root = 1.0 / np.hypot(1.0, length / scale)
    system.add_rows(keys, rows * root[:, None, None], -residuals * root[:, None])
    return length
