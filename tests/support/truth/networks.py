"""A block of photos over hills, without pixels. Its errors are drawn as the adjustment expects them."""

from dataclasses import dataclass, replace

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.cameras import LensSigmas, adjust_camera
from epitransfer.pipeline.core.geometry.matches import SeenLens
from epitransfer.pipeline.core.geometry.poses import DRIFT_HOLDS_S, DRIFT_M, LENS, PairPoses, PoseSigmas
from epitransfer.pipeline.fuse.covariances import error_factors, group_covariances
from epitransfer.pipeline.fuse.depth_observations import world_points
from epitransfer.pipeline.refine.feature_tracks import TrackShard, tracks_by_ref
from epitransfer.pipeline.refine.flight.refined_flight import covisible_pairs
from tests.support.scenes.refinement_scenes import (
    CAMERA,
    DEG,
    OWN,
    Errors,
    log_of,
    logged,
    matches_of,
    named,
    placement,
    seen_in,
)
from tests.support.shortcuts import refine_flight

HEIGHT_M = 40.0
GNSS = PoseSigmas(np.array([1.5, 1.5, 0.5]), np.array([1.0, 0.5, 0.5]) * DEG)
_LENS = LensSigmas(0.01, 0.002, 8.0, 4.0, 0.0)
_EVERY_S, _STEP_M, _APART_M = 3.0, 12.0, 18.0
_FEATURES = 60


def _on_hills(xy):
    return np.column_stack([xy, 3.0 * np.sin(xy[:, 0] / 9.0) * np.cos(xy[:, 1] / 7.0)])


@dataclass(frozen=True)
class MappedGround:
    """m places, from their exact pixels in a pair each."""

    true_m: np.ndarray  # (m, 3)
    off_m: np.ndarray  # (m, 3)
    sources: np.ndarray  # (m, 3) indices of ref, src and the lens
    jacobian: np.ndarray  # (m, 3, 18) by their errors
    covariance: np.ndarray  # (m, 3, 3)
    shape_m: np.ndarray  # (m,) sigma of the height without the datum


@dataclass(frozen=True)
class Network:
    truth: dict
    log: Flight
    matches: list
    ground: np.ndarray  # (m, 3) the features of all photos, photo by photo

    @classmethod
    def draw(cls, seed, strips=2, photos=4, *, has_exact_lens=True, own=OWN, common=GNSS, site=None):
        """With one `site`, only the errors differ between seeds."""
        rng, of_site = np.random.default_rng([seed, 1]), np.random.default_rng([seed if site is None else site, 2])
        truth = {}
        for strip in range(strips):
            for step in range(photos)[:: (-1) ** strip]:
                angles_deg = of_site.normal((180.0 * strip, -80.0, 0.0), 1.0)
                centre = of_site.normal((_APART_M * strip, _STEP_M * step + 14.0 * (strip % 2), HEIGHT_M), 0.3)
                truth[f"f{len(truth):02d}"] = placement(angles_deg, centre)
        matches, ground = [], []
        for ref, pose in truth.items():
            middle = (pose.centre + HEIGHT_M * pose.rotation[:, 2])[:2]
            ground.append(_on_hills(middle + of_site.uniform(-1.0, 1.0, (_FEATURES, 2)) * (22.0, 16.0)))
            seen = seen_in(pose, ground[-1])[0], ground[-1]
            near = (src for src, other in truth.items() if 0.0 < np.linalg.norm(other.centre - pose.centre) < 26.0)
            matches += [one for src in near if len(one := matches_of(truth, named(ref, src), rng, seen)) >= 10]
        errors = Errors.drawn(rng, len(truth), own, common)
        held = np.exp(-_EVERY_S / DRIFT_HOLDS_S)
        step_m = np.minimum(DRIFT_M, 0.2 * common.position_m) * np.sqrt(1.0 - held**2)
        errors.own[:, 3:] += np.cumsum(rng.normal(0.0, step_m, (len(truth), 3)), axis=0)
        times_s = {name: 1.7e9 + _EVERY_S * number for number, name in enumerate(truth)}
        log = log_of(logged(truth, errors, own, common), [one.pair for one in matches], times_s)
        if not has_exact_lens:
            given = adjust_camera(CAMERA, _LENS.of_parameters(CAMERA) * rng.normal(size=10))
            log = replace(log, cameras=dict.fromkeys(truth, given), lens_sigmas=dict.fromkeys(truth, _LENS))
        return cls(truth, log, matches, np.concatenate(ground))

    @property
    def tracks(self):
        return [TrackShard.of(tracks_by_ref(self.matches, self.truth))]

    def adjust(self, log=None, **more):
        return refine_flight(log or self.log, self.tracks, covisible_pairs(self.log), **more)

    def map_ground(self, flight):
        """Each feature in its longest pair."""
        parts, index = [], flight.errors.index
        centres = {name: frame.placed.centre for name, frame in flight.frames.items()}
        for ref, places in zip(self.truth, self.ground.reshape(len(self.truth), -1, 3), strict=True):
            partners = [pair.src for pair in self.log.pairs.values() if pair.ref == ref]
            is_left = np.ones(len(places), bool)
            for src in sorted(partners, key=lambda one: -np.linalg.norm(centres[one] - centres[ref])):
                is_seen = is_left & seen_in(self.truth[src], places)[1]
                is_left &= ~is_seen
                if is_seen.any():
                    points = self._intersect(flight, (ref, src), places[is_seen])
                    xyz, sources = points.p_in_enu_m, (index[ref], index[src], index[LENS])
                    of_datum = flight.errors.datum.height_variances(xyz, points.jacobian[:, 2], *sources[:2])
                    parts.append((places[is_seen], xyz, np.tile(sources, (len(xyz), 1)), points.jacobian, of_datum))
        true_m, xyz, sources, jacobian, of_datum = map(np.concatenate, zip(*parts, strict=True))
        covariance, _ = group_covariances(error_factors(jacobian), sources, flight.errors)
        return MappedGround(
            true_m, xyz - true_m, sources, jacobian, covariance, np.sqrt(covariance[:, 2, 2] - of_datum)
        )

    def _intersect(self, flight, names, places):
        ref, src = (flight.frames[name].placed for name in names)
        lenses = [SeenLens(flight.cameras[name], flight.lens_errors[name].main, np.zeros(3)) for name in names]
        ref_px, src_px = (seen_in(self.truth[name], places)[0] for name in names)
        ref_ray = lenses[0].camera.rays(ref_px)
        src_ray = lenses[1].camera.rays(src_px) @ src.rotation.T @ ref.rotation
        baseline = (src.centre - ref.centre) @ ref.rotation
        normal = np.cross(np.cross(baseline, ref_ray), src_ray)
        normal /= np.sum(normal * ref_ray, axis=1, keepdims=True)
        placed = PairPoses.from_camera_poses(ref, src)
        return world_points(ref_px, src_px, normal @ baseline, normal, np.zeros(len(places)), lenses, placed)
