"""The state of the orientation: cameras, poses, tracks, points, and the noise of the positions."""

from __future__ import annotations

import operator
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

import numpy as np

from epitransfer.pipeline.core.flight import FirstPose, Flight
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.epipolar import intersect_rays
from epitransfer.pipeline.core.geometry.groups import rows_by_group
from epitransfer.pipeline.core.geometry.significance import BLUNDER_SIGMAS
from epitransfer.pipeline.core.workers.work import Map
from epitransfer.pipeline.ingest.orientation.links import LARGEST_ERROR_PX, Link, pixel_size, unit_vectors
from epitransfer.pipeline.ingest.orientation.tracks import NumberedFeatures, triangulate_tracks
from epitransfer.pipeline.ingest.orientation.view_graph import label_parts
from epitransfer.pipeline.refine.flight.focal_length import FreeFocal
from epitransfer.pipeline.refine.tie_matches import TieMatches

SIGMA_PX = 0.7
"""Of a match, in pixels of the small image."""
POSITION_SHARE = 0.03
"""Sigma of a position from the photos, as a share of the scene's distance."""


@dataclass(frozen=True, slots=True)
class TrackPoints:
    """The tracks of the links of a reconstruction under its poses."""

    features: NumberedFeatures
    track: Ints  # (f,) of each feature
    points: Floats  # (t, 3) of each track; NaN if its rays are nearly parallel, or miss each other
    is_checked: Bools  # (f,) whether two other photos give a point for the feature
    agrees: Bools  # (f,) whether it sees that point
    rows: Mapping[int, Ints]  # The features that have a point, by photo


@dataclass(frozen=True)
class Reconstruction:
    """The photos that have a pose so far. Each connected part has a frame of its own, unless positions hold it."""

    log: Flight  # With the lenses as given
    poses: Mapping[int, FirstPose]  # With the adjusted lenses; by the index of the photo
    links: Sequence[Link]  # Those that fit the poses
    noise_m: Mapping[int, float]  # Sigma of the logged position of each photo that it holds
    focals: Mapping[int, FreeFocal] = field(default_factory=dict)  # Of the lens of each photo
    contradicted: frozenset[tuple[int, int]] = frozenset()  # Links whose points a third photo sees elsewhere
    undetermined: Mapping[str, str] = field(default_factory=dict)  # Why a linked frame has no pose, if it has none
    contradicting: float = 0.0  # Share of the links that contradict the logged positions
    is_settled: bool = False  # Whether another adjustment would change little
    is_repeated: bool = False  # Whether only the log told right matches from false ones
    run: Map = map  # Spreads the work on its links and tracks

    @cached_property
    def names(self) -> list[str]:
        """The frames of all photos."""
        return list(self.log.logged_poses)

    @cached_property
    def cameras(self) -> list[Camera]:
        """The adjusted lens of each photo, also of those without a pose."""
        given = [replace(self.log.cameras[name], turn_rad=(0.0, 0.0, 0.0)) for name in self.names]
        adjusted = {given[k]: pose.camera for k, pose in self.poses.items()}
        return [self.poses[k].camera if k in self.poses else adjusted.get(one, one) for k, one in enumerate(given)]

    @cached_property
    def parts(self) -> Ints:
        """(n,) the same number for the photos that links connect. A photo without a pose is a part of its own."""
        return label_parts(self.links, len(self.names))

    @cached_property
    def is_held(self) -> Bools:
        """(n,) whether positions hold most photos of the photo's part. All such parts share one frame."""
        has_weight = np.isin(np.arange(len(self.names)), list(self.noise_m))
        return (2 * np.bincount(self.parts, has_weight) >= np.bincount(self.parts))[self.parts]

    @property
    def frames(self) -> Ints:
        """(n,) the same number for the photos whose poses are in one coordinate frame."""
        return np.where(self.is_held, -1, self.parts)

    @cached_property
    def tracks(self) -> TrackPoints:
        """Only matches that fit the poses count."""
        features = NumberedFeatures.of(self.links)
        centres, rays = np.zeros((2, len(features.photo), 3))
        sigma_rad = np.zeros(len(features.photo))
        for k, rows in rows_by_group(features.photo).items():
            pose = self.poses[k]
            centres[rows], sigma_rad[rows] = pose.centre, SIGMA_PX * self.measure_pixel(k)
            rays[rows] = np.nan_to_num(unit_vectors(pose.camera.rays(features.pixels[rows])) @ pose.rotation.T)
        matches = np.concatenate([np.zeros((0, 2), np.int64), *features.of_links])
        ref, src = matches.T
        _, miss_rad = intersect_rays(rays[ref], rays[src], centres[src] - centres[ref])
        track = features.join_tracks([matches[miss_rad < LARGEST_ERROR_PX / SIGMA_PX * sigma_rad[ref]]])
        points, misses = triangulate_tracks(track, centres, rays, sigma_rad, self.run)
        is_behind = np.sum((points[track] - centres) * rays, axis=1) <= 0.0
        points[track[is_behind | (misses >= BLUNDER_SIGMAS)]] = np.nan
        seen = np.flatnonzero(np.isfinite(points[track, 0]))
        by_photo = {k: seen[rows] for k, rows in rows_by_group(features.photo[seen]).items()}
        return TrackPoints(features, track, points, np.isfinite(misses), misses < BLUNDER_SIGMAS, by_photo)

    def to_flight(self) -> Flight:
        """The flight with these poses as its first ones. A position that holds no photo counts as replaced."""
        poses = {
            self.names[k]: replace(pose, replaced=(True, True, k not in self.noise_m))
            for k, pose in sorted(self.poses.items())
        }
        return replace(self.log, first_poses=poses)

    def measure_pixel(self, photo: int) -> float:
        """The angle of a pixel of a photo's small image, rad."""
        return pixel_size(self.cameras[photo]) / self.cameras[photo].focal_px

    def measure_offset(self, photo: int, pose: FirstPose) -> float:
        """The distance of a pose from the logged position of a photo; NaN without one."""
        return float(np.linalg.norm(pose.centre - self.log.logged_poses[self.names[photo]].centre))

    def list_points(self, photo: int) -> tuple[Floats, Floats]:
        """The pixels (n, 2) and the points (n, 3) that a photo sees."""
        tracks = self.tracks
        rows = tracks.rows.get(photo, np.zeros(0, np.int64))
        return tracks.features.pixels[rows], tracks.points[tracks.track[rows]]

    def list_tie_points(self, photo: int) -> Floats:
        """(n, 3) column, row and depth of the points that a photo sees."""
        pose, (pixels, points) = self.poses[photo], self.list_points(photo)
        return np.column_stack([pixels, (points - pose.centre) @ pose.rotation[:, 2]])

    def with_links(self, links: Sequence[Link]) -> Reconstruction:
        """The reconstruction with these links, the last of each pair; and without the photos that then have none."""
        if len(links) == len(self.links) and all(map(operator.is_, links, self.links)):
            return self
        by_pair = {link.pair: link for link in links}
        linked = {k for pair in by_pair for k in pair}
        poses = {k: pose for k, pose in self.poses.items() if k in linked}
        noise_m = {k: sigma_m for k, sigma_m in self.noise_m.items() if k in linked}
        return replace(self, poses=poses, links=[by_pair[pair] for pair in sorted(by_pair)], noise_m=noise_m)


def list_ties(log: Flight, links: Sequence[Link]) -> list[TieMatches]:
    """The matches of some links of a flight, for an adjustment."""
    names, features = list(log.logged_poses), NumberedFeatures.of(links)
    pixels = features.pixels.astype(np.float32)
    sigmas_px = [SIGMA_PX * pixel_size(log.cameras[name]) for name in names]
    return [
        TieMatches(names[link.ref], names[link.src], pixels[matched], max(sigmas_px[link.ref], sigmas_px[link.src]))
        for link, matched in zip(links, features.of_links, strict=True)
    ]
