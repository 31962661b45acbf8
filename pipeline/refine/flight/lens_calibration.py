"""The lenses of a flight as unknowns of the refinement, each with the accuracy of its source."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields, replace
from itertools import accumulate, pairwise

import numpy as np

from epitransfer.pipeline.core.flight import Flight
from epitransfer.pipeline.core.geometry.arrays import Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.cameras import (
    LENS_PARAMETERS,
    READOUT,
    Camera,
    LensSigmas,
    adjust_camera,
    differentiate_rays,
    lens_parameters,
)
from epitransfer.pipeline.core.geometry.lens_kernels import fill_turned
from epitransfer.pipeline.core.geometry.lens_residual import RESIDUAL_TERMS, residual_terms
from epitransfer.pipeline.core.geometry.rotations import skew
from epitransfer.pipeline.refine.feature_tracks import FeatureTracks
from epitransfer.pipeline.refine.flight.focal_length import TAG_SIGMA, is_determined
from epitransfer.pipeline.refine.flight.lens_loops import predict_pixels, select_derivatives, turn_derivatives
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS
from epitransfer.pipeline.refine.track_kernels import TrackRays, multiply

_SIZE = len(LENS_PARAMETERS)
# Dimensions of the summary of the lens errors, which depths and points use.
LENS_ERRORS = 6
# Longest step of a lens parameter, in sigmas of a lens without calibration.
_STEP_SIGMAS = 3.0
# Places of k1, k2, k3, p1 and p2, and the powers of the focal length with which they keep the distortion in pixels.
_COEFFICIENTS, _POWERS = np.arange(4, READOUT), np.array([2, 4, 6, 1, 1])


@dataclass(frozen=True, slots=True)
class LensErrors:
    """What a camera's lens parameters may be off by."""

    main: Floats  # (10, 6) change of the parameters by the six errors of the flight's lenses that change rays most
    covariance: Floats  # (10, 10) of the parameters


@dataclass(frozen=True, slots=True)
class LensCalibration:
    """The lenses of a flight."""

    cameras: tuple[Camera, ...]  # As given
    of_frame: Ints  # (n,) camera index of every frame
    # (10 c,) of the parameters of all cameras; zero for known ones. The residual distortion (16 c,) may follow.
    sigma: Floats
    velocity_m_s: Floats  # (n, 3) of every frame, ENU; a rolling shutter reads each image row at another place
    turn_rad_s: Floats  # (n, 3) logged rotation of every frame's camera, on its own axes
    stated_sigma: Floats | None = None  # as the sources state it, once the photos have widened `sigma`

    @classmethod
    def from_flight(cls, log: Flight) -> LensCalibration:
        """The lenses as given; a lens without stated accuracy counts as exact."""
        exact = LensSigmas(0.0, 0.0, 0.0, 0.0, 0.0)
        lenses = {
            name: (replace(log.cameras[name], turn_rad=(0.0, 0.0, 0.0)), log.camera_ids.get(name))
            for name in log.priors
        }
        sigmas = {lens: log.lens_sigmas.get(name, exact) for name, lens in lenses.items()}
        different = tuple(sigmas)
        return cls(
            tuple(camera for camera, _ in different),
            np.array([different.index(lens) for lens in lenses.values()], np.int64),
            np.concatenate([sigma.of_parameters(camera) for (camera, _), sigma in sigmas.items()]),
            np.array(list(log.velocities().values())),
            np.array([log.turn_rad_s.get(name, np.zeros(3)) for name in lenses]),
        )

    @property
    def unknown(self) -> Ints:
        """Indices of the unknown parameters."""
        return np.flatnonzero(self.sigma > 0.0)

    @property
    def n_usual(self) -> int:
        """Number of parameters before those of the residual distortion."""
        return _SIZE * len(self.cameras)

    @property
    def focal_sigmas(self) -> Floats:
        """(c,) sigmas of the focal lengths, as shares."""
        return self.sigma[: self.n_usual : _SIZE]

    def residual_places(self, camera: int) -> Ints:
        """Indices of the parameters of a camera's residual distortion."""
        return self.n_usual + RESIDUAL_TERMS * camera + np.arange(RESIDUAL_TERMS)

    def adjusted_cameras(self, change: Floats) -> tuple[Camera, ...]:
        """The cameras after changes of all parameters."""
        each = zip(self.cameras, change[: self.n_usual].reshape(-1, _SIZE), strict=True)
        cameras = [adjust_camera(camera, of_one) for camera, of_one in each]
        for k, terms in enumerate(change[self.n_usual :].reshape(-1, RESIDUAL_TERMS).tolist()):
            cameras[k] = replace(cameras[k], residual_distortion=tuple(terms) if any(terms) else ())
        return tuple(cameras)

    def longest_steps(self) -> Floats:
        """(u,) limits of a step. A longer one can end at a lens that maps two rays to one pixel."""
        limits = np.full(len(self.sigma), np.inf)
        usual = np.concatenate([_uncalibrated_sigmas(camera) for camera in self.cameras])
        limits[: self.n_usual] = _STEP_SIGMAS * np.maximum(usual, self.sigma[: self.n_usual])
        return limits[self.unknown]

    def after_step(self, change: Floats, step: Floats) -> Floats:
        """The changes of all parameters after a step (u,) of the unknown ones.

        Photos show the distortion in pixels, so its coefficients go with powers of the focal length. A step along these
        curves stays in the valley of the cost, which a straight one leaves.
        """
        out = change.copy()
        out[self.unknown] += step
        for k, camera in enumerate(self.cameras):
            focal, terms = _SIZE * k, _SIZE * k + _COEFFICIENTS
            longer, given = (out[focal] - change[focal]) / (1.0 + change[focal]), lens_parameters(camera)[_COEFFICIENTS]
            curved = (given + out[terms] - _POWERS * longer * (given + change[terms])) * (1.0 + longer) ** _POWERS
            out[terms] = np.where(self.sigma[terms] > 0.0, curved - given, out[terms])
        return out

    def turns(self, change: Floats) -> Floats:
        """(n, 3) logged rotation of every frame's camera while it was read, rad."""
        readout = np.array([camera.readout_s for camera in self.adjusted_cameras(change)])
        return readout[self.of_frame, None] * self.turn_rad_s

    def rays(self, frames: Ints, pixels: Floats, change: Floats, turned: Floats | None = None) -> LensRays:
        """The rays of pixels (m, 2) of frames (m,), and how the lens parameters change them.

        `change` (10 c,) is that of the lens parameters, `turned` (n, 3) the rotation of every frame's camera while it
        was read, beside the logged one.
        """
        seen = self._rays(self.adjusted_cameras(change), frames, pixels, change, turned)
        return replace(seen, shift_by_lens=seen.shift_by_lens @ np.eye(len(self.unknown))[self._readouts()])

    def turn_axes(self, frames: Ints, row_share: Floats, change: Floats, turned: Floats) -> Floats:
        """(m, 3, 3) from a change of the turn of each of some frames to the rotation of one of its rows.

        A turn that is added to another acts about an axis that is half turned (the left Jacobian).
        """
        share = row_share[:, None, None]
        turn_rad = (turned + self.turns(change))[frames]
        return share * (np.eye(3) + 0.5 * share * skew(turn_rad))

    def _readouts(self) -> Ints:
        """Places of the readout times among the unknown parameters."""
        unknown = self.unknown
        return np.flatnonzero((unknown % _SIZE == READOUT) & (unknown < self.n_usual))

    def _rays(
        self, now: Sequence[Camera], frames: Ints, pixels: Floats, change: Floats, turned: Floats | None
    ) -> LensRays:
        """As `rays`, but `shift_by_lens` has only the columns of `_readouts`."""
        which = self.of_frame[frames]
        used = np.flatnonzero(np.bincount(which)).tolist() or [0]
        if len(used) == 1:
            return self._rays_of_camera(used[0], now[used[0]], frames, pixels, change, turned)
        parts = [self._rays_of_camera(k, now[k], frames[which == k], pixels[which == k], change, turned) for k in used]
        back = np.argsort(np.argsort(which, kind="stable"))
        return LensRays(
            *(np.concatenate([getattr(part, one.name) for part in parts])[back] for one in fields(LensRays))
        )

    def _rays_of_camera(
        self, k: int, camera: Camera, frames: Ints, pixels: Floats, change: Floats, turned: Floats | None
    ) -> LensRays:
        rays = camera.rays(pixels)
        shares = camera.row_shares(pixels)
        rate = self.turn_rad_s.take(frames, 0)
        turn = camera.readout_s * rate + (0.0 if turned is None else turned.take(frames, 0))
        xy, by_readout = np.empty((2, len(rays), 2))
        fill_turned(rays, shares, turn, rate, xy, by_readout)
        pixel_by_xy, by_own = differentiate_rays(camera, rays)
        if turn.any():
            by_readout = turn_derivatives(rays, shares, turn, rate, camera.height, pixel_by_xy, by_own)

        unknown = self.unknown
        own = unknown - _SIZE * k
        # The changes are shares of the given focal lengths, not of the current ones.
        factors = 1.0 / np.where((own == 0) | (own == 1), 1.0 + change[unknown], 1.0)
        by_lens = select_derivatives(by_own, by_readout, own, factors)
        for place in np.flatnonzero(unknown == self.residual_places(k)[0]):
            # Shifting a pixel is the opposite of shifting the principal point.
            terms = residual_terms(pixels, camera.width, camera.height)
            by_lens[:, :, place : place + RESIDUAL_TERMS] = multiply(-by_own[:, :, 2:4], terms)
        moved = self.velocity_m_s.take(frames, 0) * np.repeat(shares, 3).reshape(-1, 3)
        readouts = self._readouts()
        by_readouts = np.zeros((len(rays), 3, len(readouts)))
        for place in np.flatnonzero(own[readouts] == READOUT):
            by_readouts[:, :, place] = moved
        return LensRays(xy, moved * camera.readout_s, pixel_by_xy, by_lens, by_readouts, shares)

    def linearise(
        self,
        tracks: Sequence[FeatureTracks],
        change: Floats,
        residuals: Sequence[Floats | Singles],
        turned: Floats | None = None,
    ) -> Iterator[TrackRays]:
        """The tracks of each ref frame as seen by the changed lenses; `turned` is None if no camera turns.

        The noise of a match must not change the derivatives at its place: that would bias what the flight hardly
        determines. So they are those at the positions that the latest whitened `residuals` (m, 2) predict. This
        matters most for large errors: at the matched position, a longer focal length seems to reduce them.
        """
        sizes = np.array([(camera.width, camera.height) for camera in self.cameras], np.float64)
        now, readouts = self.adjusted_cameras(change), self._readouts()
        turns = None if turned is None else turned + self.turns(change)
        # Frame by frame, the derivatives stay in the processor's cache.
        for one, left in zip(tracks, residuals, strict=True):
            n, srcs = len(one.ref_px), one.src_frames
            pixels, offset = predict_pixels(one.src_px, one.sqrt_information, left, sizes.take(self.of_frame[srcs], 0))
            frames = np.concatenate([np.full(n, one.frames[0]), srcs])
            seen = self._rays(now, frames, np.concatenate([one.ref_px, pixels]), change, turned)
            ref, src = seen.split([n, len(srcs)])
            yield TrackRays(
                one.track,
                one.frame_index,
                ref.xy,
                src.xy,
                multiply(one.sqrt_information, src.pixel_by_xy),
                offset,
                ref.shift_m.take(one.track, 0) - src.shift_m,
                ref.by_lens,
                src.by_lens,
                ref.shift_by_lens.take(one.track, 0) - src.shift_by_lens,
                ref.row_share,
                src.row_share,
                turned is not None,
                readouts,
                None if turns is None else turns[one.frames],
            )

    def main_errors(self, covariance: Floats) -> tuple[Floats, Floats]:
        """Summarises the errors of the unknown lens parameters by the six that change rays most.

        Returns the change (10 c, 6) of all parameters by each of these errors, which are independent and have one
        sigma, and the weights (u, 6) of the unknown parameters in them.
        """
        out, weights = np.zeros((len(self.sigma), LENS_ERRORS)), np.zeros((len(covariance), LENS_ERRORS))
        scale = self.sigma[self.unknown]
        values, vectors = np.linalg.eigh(covariance / np.outer(scale, scale))
        root = np.sqrt(np.maximum(values, 1e-16))
        factor = scale[:, None] * vectors * root
        effect = np.zeros((len(scale), len(scale)))
        for k, camera in enumerate(self.cameras):
            frame = np.flatnonzero(self.of_frame == k)[:1]
            u, v = np.meshgrid(*(np.linspace(0.0, size - 1.0, 9) for size in (camera.width, camera.height)))
            pixels = np.stack([u.ravel(), v.ravel()], axis=1)
            seen = self.rays(np.repeat(frame, len(pixels)), pixels, np.zeros(len(self.sigma)))
            # A shift turns the ray of a point at a distance of ten seconds of flight by a tenth of a second.
            speed = max(float(np.linalg.norm(self.velocity_m_s[frame])), 1e-3)
            parts = np.concatenate([np.nan_to_num(seen.by_lens), seen.shift_by_lens / (10.0 * speed)], axis=1)
            # Depths and points know the errors of the usual parameters only.
            parts[:, :, self.unknown >= self.n_usual] = 0.0
            effect += np.einsum("mia,mib->ab", parts, parts)
        turn = np.linalg.eigh(factor.T @ effect @ factor)[1][:, ::-1][:, :LENS_ERRORS]
        out[self.unknown, : turn.shape[1]] = factor @ turn
        weights[:, : turn.shape[1]] = vectors / root @ turn / scale[:, None]
        return out, weights

    def prior_factors(
        self, change: Floats, covariance: Floats | None = None, max_sigmas: float = DEFAULT_OPTIONS.wrong_lens_sigmas
    ) -> Floats:
        """(10 c,) factors for the sigmas: above 1 if the photos contradict a lens, or its readout time.

        Only parameters that the flight determines can contradict; `covariance` (u, u) is that of the unknown ones. The
        other parameters of that lens are then doubtful too, but no more than those of a lens without calibration.
        """
        sigma = np.where(self.sigma > 0.0, self.sigma, np.inf)
        far = np.abs(change) / sigma
        widest = np.concatenate([_uncalibrated_sigmas(camera) for camera in self.cameras]) / sigma[: self.n_usual]
        # The change then has two sigmas.
        own = np.where(far > max_sigmas, far / 2.0, 1.0)
        factors = own[: self.n_usual].reshape(-1, _SIZE).copy()
        factors[:, :READOUT] = factors[:, :READOUT].max(axis=1, keepdims=True)
        if covariance is not None:
            own[self.unknown[~is_determined(np.sqrt(np.diag(covariance)), sigma[self.unknown])]] = 1.0
        own[: self.n_usual] = np.maximum(own[: self.n_usual], np.minimum(factors.ravel(), widest))
        return own

    def reweigh(self, change: Floats, covariance: Floats, max_sigmas: float) -> LensCalibration:
        """The lenses with the sigmas of `prior_factors`. One that was widened before is tested again.

        A rough state may have seemed to contradict a lens. Its sigma must not stay wide, or the map would drift.
        """
        stated = self.sigma if self.stated_sigma is None else self.stated_sigma
        factors = self.prior_factors(change, covariance, max_sigmas)
        adjusted = np.zeros(len(stated))
        adjusted[self.unknown] = np.sqrt(np.diag(covariance))
        is_contradicted = (np.abs(change) > max_sigmas * np.hypot(stated, adjusted)) | (factors > 1.0)
        # The other parameters of a contradicted lens stay doubtful too.
        by_lens = is_contradicted[: self.n_usual].reshape(-1, _SIZE)
        by_lens[:, :READOUT] = by_lens[:, :READOUT].any(axis=1, keepdims=True)
        return replace(self, sigma=np.where(is_contradicted, self.sigma * factors, stated), stated_sigma=stated)

    def relate_to_adjusted(self, main: Floats, covariance: Floats, change: Floats) -> tuple[Floats, Floats]:
        """The arguments of `errors_by_frame`, with focal length and aspect as shares of their adjusted values."""
        place = np.arange(len(change))
        is_share = (place < self.n_usual) & (place % _SIZE < 2)
        size = 1.0 + change * is_share
        return main / size[:, None], covariance / np.outer(size[self.unknown], size[self.unknown])

    def errors_by_frame(self, main: Floats, covariance: Floats, names: Sequence[str]) -> dict[str, LensErrors]:
        """The errors of each frame's camera, from `main_errors` and the covariance (u, u) of the unknown parameters."""
        everything = np.zeros((len(self.sigma), len(self.sigma)))
        everything[np.ix_(self.unknown, self.unknown)] = covariance
        parts = [slice(_SIZE * k, _SIZE * (k + 1)) for k in range(len(self.cameras))]
        by_camera = [LensErrors(main[part], everything[part, part]) for part in parts]
        return {name: by_camera[k] for name, k in zip(names, self.of_frame, strict=True)}


@dataclass(frozen=True, slots=True)
class LensRays:
    """Rays of m pixels, and their derivatives by u unknown lens parameters."""

    xy: Floats  # (m, 2) on the image plane
    shift_m: Floats  # (m, 3) how far the camera is from its position at the middle row, ENU
    pixel_by_xy: Floats  # (m, 2, 2) derivative of the pixels by xy
    by_lens: Floats  # (m, 2, u) of xy
    shift_by_lens: Floats  # (m, 3, u) of shift_m
    row_share: Floats  # (m,) row from -0.5 (top) to 0.5 (bottom)

    def split(self, sizes: Sequence[int]) -> list[LensRays]:
        """Consecutive parts."""
        columns, ends = [getattr(self, field.name) for field in fields(self)], accumulate(sizes, initial=0)
        return [LensRays(*(column[start:end] for column in columns)) for start, end in pairwise(ends)]


def _uncalibrated_sigmas(camera: Camera) -> Floats:
    """(10,) the largest sigmas that a lens gets without evidence."""
    size_px = max(camera.width, camera.height)
    return LensSigmas(TAG_SIGMA, 0.01, 0.015 * size_px, 0.03 * size_px, 0.02).of_parameters(camera)
