"""Released parts of the orientation and of the refinement of a pair that no run uses."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

import cv2
import numpy as np

from pipeline.engine.work import Work
from pipeline.flight import Flight
from pipeline.geometry._significance import BLUNDER_SIGMAS
from pipeline.geometry.arrays import Bools, Floats, Ints
from pipeline.geometry.epipolar import EpipolarResiduals, intersect_rays
from pipeline.geometry.matches import MatchRays
from pipeline.geometry.pair_fit import RelativePosePrior, fit_reweighted
from pipeline.geometry.poses import CameraPose, MeasuredPose
from pipeline.geometry.rotations import rotation_from_vector, vector_from_rotation
from pipeline.orientation import reconstruction
from pipeline.orientation.global_positioning import FreeNetwork, position_cameras
from pipeline.orientation.links import Link, unit_vectors
from pipeline.orientation.model import Orientation, orient_again, orient_photos
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.placement import fit_placement, place_poses
from pipeline.orientation.rotation_averaging import average_relative_rotations
from pipeline.orientation.scene_distance import PairDistance, measure_points
from pipeline.orientation.vertical import VerticalClues
from pipeline.refinement.pair.relative_pose import _agreement_limit, limit_leverage, poses_of_plane

_FEWEST_ON_PLANE = 8
# Poses farther from the log are ignored.
_MOST_SIGMAS = 8.0
_LARGEST_SIGMA_RAD = np.radians(10.0)
_MOST_RAYS = 60


@dataclass(frozen=True, slots=True)
class MatchedRays:
    """Matched rays of two neighbouring photos."""

    in_ref: Floats  # (n, 3) of length 1, in the camera axes of ref
    in_src: Floats  # (n, 3) of length 1, in the camera axes of src
    ref: MeasuredPose
    src: MeasuredPose

    @property
    def towards(self) -> Floats:
        """(3,) unit vector from src to ref, ENU."""
        towards = self.ref.centre - self.src.centre
        return towards / max(float(np.linalg.norm(towards)), 1e-9)

    def sample(self) -> MatchedRays:
        """At most `_MOST_RAYS` of them."""
        rows = np.unique(np.linspace(0, len(self.in_ref) - 1, _MOST_RAYS).astype(int))
        return MatchedRays(self.in_ref[rows], self.in_src[rows], self.ref, self.src)


def measure_pair(pair: MatchedRays) -> PairDistance | None:
    """Triangulates matched rays with the logged poses; None if too few rays meet."""
    in_ref, in_src = pair.in_ref @ pair.ref.rotation.T, pair.in_src @ pair.src.rotation.T
    inverse_range, _ = intersect_rays(in_ref, in_src, pair.src.centre - pair.ref.centre)
    meets = inverse_range > 0.0
    return measure_points(in_ref[meets] / inverse_range[meets, None], pair.ref, pair.src)


@dataclass(frozen=True, slots=True)
class Reconstruction:
    """Relative poses of photos that are connected by matches, in a frame of any scale and direction."""

    rows: Ints  # (n,) indices of the photos
    centres: Floats  # (n, 3) camera centres
    rotations: Floats  # (n, 3, 3) from the camera to the reconstruction


@dataclass(frozen=True, slots=True)
class Alignment:
    """The direction of a reconstruction."""

    rotation: Floats  # (3, 3) ENU from the reconstruction
    covariance: Floats  # (3, 3) of its error as a rotation vector in ENU, rad^2


def align(part: Reconstruction, positions: Floats, sigma_m: float, logged: Floats | None = None) -> Alignment | str:
    """Rotates a reconstruction so that its camera centres fit the logged positions, or says why this is not possible.

    `positions` are (n, 3) ENU m; `sigma_m` is the least sigma of a position against the others; `logged` are
    the logged rotations (n, 3, 3), NaN if unknown.
    """
    if len(positions) < 2:
        return "too few of them overlap"
    log = CameraPose(np.full_like(part.rotations, np.nan) if logged is None else logged, positions)
    fit = place_poses(CameraPose(part.rotations, part.centres), log, [], sigma_m)
    if fit.scale_sigma > _LARGEST_SIGMA_RAD:
        return "their positions are too close together"
    if np.linalg.eigvalsh(fit.covariance)[-1] > _LARGEST_SIGMA_RAD**2:
        return "their positions are on one line, and the rotation about it is unknown"
    return Alignment(fit.enu_from_model.rotation, fit.covariance)


def align_baselines(seen: Floats, logged_m: Floats, sigma_rad: Floats, rotations: Floats, logged: Floats) -> Floats:
    """Turns the rotations (n, 3, 3) of cameras so that the directions (m, 3) of their baselines fit the logged ones.

    `sigma_rad` (m,) belongs to the directions; `logged` (n, 3, 3) are the logged rotations, NaN if unknown.
    """
    ours, theirs = (np.vstack([ways, -ways]) for ways in (seen, unit_vectors(logged_m)))
    clues = VerticalClues.of(CameraPose(rotations, np.zeros((len(rotations), 3))), logged, [])
    return fit_placement(ours, theirs, float(np.median(sigma_rad)), clues).enu_from_model.rotation @ rotations


def fit_minimal_samples(rays: MatchRays, prior: RelativePosePrior, rows: Ints, noise_factor: float) -> Floats:
    """Errors (b, 6) from a few matches each, in `rows` (b, m), and the prior, as starting points.

    `noise_factor` increases their sigmas, so that a few matches do not dominate the prior.
    """

    def weigh(found: EpipolarResiduals, _: int) -> tuple[Floats, bool]:
        return (noise_factor * limit_leverage(found, prior)) ** -2.0, False

    return fit_reweighted(rays.take(rows), prior, np.zeros((len(rows), 6)), weigh, 4, 0.0)[0]


def compose_vectors(second: Floats, first: Floats) -> Floats:
    """Rotation vector (..., 3) of a rotation after another, up to 180 deg."""
    return vector_from_rotation(rotation_from_vector(second) @ rotation_from_vector(first))


def compose_errors(step: Floats, error: Floats) -> Floats:
    """Applies a rotation and shift (..., 6) after another."""
    turn = compose_vectors(step[..., :3], error[..., :3])
    return np.concatenate([turn, step[..., 3:] + error[..., 3:]], axis=-1)


def find_homography(rays: MatchRays, threshold: float) -> tuple[Floats | None, Bools]:
    """The homography src_from_ref that most matches agree with within a threshold on the image plane, and these."""
    if len(rays.ref) < _FEWEST_ON_PLANE:
        return None, np.zeros(len(rays.ref), np.bool_)
    found, mask = cv2.findHomography(
        np.ascontiguousarray(rays.ref[:, :2]), np.ascontiguousarray(rays.src[:, :2]), cv2.USAC_MAGSAC, threshold
    )
    agree = np.zeros(len(rays.ref), np.bool_) if mask is None else np.asarray(mask, np.bool_).reshape(-1)
    return (None if found is None else np.asarray(found, np.float64)), agree


def homography_errors(rays: MatchRays, prior: RelativePosePrior) -> Floats:
    """(b, 6) errors of the logged relative pose from a homography decomposition, if the scene is a plane."""
    limit = 2.0 * _agreement_limit(rays)
    if np.count_nonzero(find_homography(rays, limit)[1]) < max(_FEWEST_ON_PLANE, 0.5 * len(rays.ref)):
        return np.empty((0, 6))
    errors = [prior.error_of(turn, way) for turn, way in poses_of_plane(rays.ref, rays.src, limit) if way.any()]
    return np.array([error for error in errors if error @ prior.information @ error < _MOST_SIGMAS**2]).reshape(-1, 6)


def average_rotations(ends: Ints, links: Sequence[Link]) -> Floats:
    """(n, 3, 3) rotations from connected cameras to the axes of the first; `ends` (m, 2) count the photos from 0."""
    renumbered = [replace(link, ref=ref, src=src) for link, (ref, src) in zip(links, ends.tolist(), strict=True)]
    # Runs remove wrong links afterwards. Here, they lose their votes.
    is_wrong = average_relative_rotations(renumbered).residuals > BLUNDER_SIGMAS
    judged = [replace(link, n_matches=1) if wrong else link for link, wrong in zip(renumbered, is_wrong, strict=True)]
    rotation = average_relative_rotations(judged).rotation
    return rotation[0].T @ rotation


def fit_shape(links: Sequence[Link], options: OrientationOptions = ALL_RULES) -> FreeNetwork:
    """The free network of a connected part, whose links count the photos from 0."""
    return position_cameras(links, average_relative_rotations(links, options), options)


def list_track_links(self: reconstruction.Reconstruction) -> list[Link]:
    """The links with one pixel for each feature."""
    both = zip(self.links, reconstruction.list_ties(self.log, self.links), strict=True)
    return [replace(link, ref_px=ties.pixels[:, 0], src_px=ties.pixels[:, 1]) for link, ties in both]


def orient(
    context: Work,
    log: Flight,
    options: OrientationOptions = ALL_RULES,
    revise_lenses: Callable[[Orientation], Flight | None] = lambda _: None,
) -> Orientation:
    """As `orient_photos`; and again as long as `revise_lenses` gives the flight with other lenses."""
    oriented = orient_photos(context, log, options)
    while (revised := revise_lenses(oriented.result)) is not None:
        oriented = orient_again(oriented, revised)
    return oriented.result
