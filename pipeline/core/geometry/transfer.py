"""Depth by epipolar transfer to a virtual view, in closed form and with its variance; linear triangulation.

Matches are ideal image-plane coordinates (2, n) in ref and src; poses are src_from_ref.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, plain
from epitransfer.pipeline.core.geometry.matches import LensEffects
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.core.geometry.rotations import cross_components, skew
from epitransfer.pipeline.core.geometry.transfer_kernels import add_lens_terms, fill_dlt_depths

# Points per block; its temporary arrays fit into the second-level cache.
BLOCK = 8192
# Limits of the depth at which the equations are linearised, in baselines.
_MIN_DEPTH_BASELINES, _MAX_DEPTH_BASELINES = 0.5, 1000.0


class VirtualView(Enum):
    """Position of the virtual view."""

    LATERAL = "lateral"
    VERTICAL = "vertical"
    ADAPTIVE = "adaptive"


@dataclass(frozen=True, slots=True)
class Depths:
    """Depths of n matches."""

    depth_m: Floats  # (n,) along the ref camera's optical axis; not finite if the geometry has no solution
    variance_m2: Floats  # (n,)
    normal: Floats  # (n, 3) depth change per metre of displacement of the src ray at the point, ref RDF


def transfer_depths(
    ref_xy: Floats, src_xy: Floats, pose: RelativePose, view: VirtualView, *, virtual_baseline_m: float = 1.0
) -> Floats:
    """Depths (n,) without variance; negative or not finite if the rays do not meet in front of ref.

    The adaptive view then assumes equal noise in all directions, like the midpoint method.
    """
    depth = np.empty(ref_xy.shape[1])
    with np.errstate(divide="ignore", invalid="ignore", over="ignore"):
        for start in range(0, depth.size, BLOCK):
            part = slice(start, start + BLOCK)
            equations = _Equations.from_matches(ref_xy[:, part], src_xy[:, part], pose)
            c1, c2 = equations.weights(view, virtual_baseline_m)
            depth[part] = equations.depth(c1, c2)
    return depth


def transfer_depths_with_sigma(
    ref_xy: Floats,
    src_xy: Floats,
    pose: RelativePose,
    view: VirtualView,
    noise: Floats,
    *,
    virtual_baseline_m: float = 1.0,
    lens: LensEffects | None = None,
    depth_m: Floats | None = None,
) -> Depths:
    """Depths with their variance from the covariance of pose and pixels.

    `noise` (3, n) is the covariance xx, xy, yy of the src positions; the ref positions are exact. `virtual_baseline_m`
    is the distance of a lateral or vertical view from ref; the adaptive view uses the covariance of each point. Depths
    by a method with equal weights in all directions (DLT, midpoint) are kept if given.
    """
    views = [view if depth_m is None else depth_m]
    return transfer_by_views(ref_xy, src_xy, pose, views, noise, virtual_baseline_m=virtual_baseline_m, lens=lens)[0]


def transfer_by_views(
    ref_xy: Floats,
    src_xy: Floats,
    pose: RelativePose,
    views: Sequence[VirtualView | Floats],
    noise: Floats,
    *,
    virtual_baseline_m: float = 1.0,
    lens: LensEffects | None = None,
) -> list[Depths]:
    """As `transfer_depths_with_sigma`, for several views or given depths (n,), which share most of the work."""
    n = ref_xy.shape[1]
    out = [Depths(np.empty(n), np.empty(n), np.empty((3, n)).T) for _ in views]
    own = pose.covariance
    if lens is not None and pose.by_lens is not None:
        # `_Equations` adds the part that comes from lens errors.
        own = own - pose.by_lens @ pose.by_lens.T
    polynomials = _pose_polynomials(own)
    with np.errstate(divide="ignore", invalid="ignore", over="ignore"):
        for start in range(0, n, BLOCK):
            part = slice(start, start + BLOCK)
            of_part = None if lens is None else lens.take(part)
            equations = _Equations.from_matches(ref_xy[:, part], src_xy[:, part], pose, of_part)
            terms = equations.covariance_terms(polynomials, noise[:, part], of_part)
            for view, depths in zip(views, out, strict=True):
                if view is VirtualView.ADAPTIVE and pose.is_refined:
                    # The fit has used all that the misses of the rays say about the pose. A view that corrects the pose
                    # by them once more would only add their noise.
                    c1, c2 = equations.optimal_weights(equations.src_noise(_with_round_noise(noise[:, part])))
                    found = equations.depth(c1, c2)
                elif isinstance(view, VirtualView):
                    c1, c2 = equations.weights(view, virtual_baseline_m)
                    found = equations.depth(c1, c2)
                else:
                    (c1, c2), found = equations.weights(VirtualView.ADAPTIVE, virtual_baseline_m), view[part]
                spread = equations.covariance(terms, found)
                if view is VirtualView.ADAPTIVE and not pose.is_refined:
                    # The weights depend on the depth: compute them with the midpoint's, then with the better one.
                    spread = equations.covariance(terms, equations.depth(*equations.optimal_weights(spread)))
                    c1, c2 = equations.optimal_weights(spread)
                    found = equations.depth(c1, c2)
                depths.depth_m[part] = found
                depths.variance_m2[part] = equations.variance(c1, c2, spread)
                depths.normal.T[:, part] = equations.normal(c1, c2)
    return out


def _with_round_noise(noise: Floats) -> Floats:
    """Adds as much again to covariances (3, n), but alike in all directions, for what a fit leaves of pose and lens."""
    return noise + np.array([[0.5], [0.0], [0.5]]) * (noise[0] + noise[2] + 1e-20)


def transfer_angle(src_xy: Floats, pose: RelativePose, normal: Floats) -> Floats:
    """Angle (n,) in [0, pi/2] rad, about the src ray, between the plane used and the match's epipolar plane.

    Image noise grows with the inverse of its sine: 90 deg is the best plane, 0 the trifocal plane.
    """
    across, along = _sine_and_cosine(normal.T, _apply(skew(pose.centre) @ pose.rotation.T, src_xy))
    return np.arctan2(across, np.abs(along))


def parallax(ref_xy: Floats, src_xy: Floats, pose: RelativePose) -> Floats:
    """Angle (n,) in rad between the two rays of each match."""
    return np.arctan2(*_sine_and_cosine(_apply(np.eye(3), ref_xy), _apply(pose.rotation.T, src_xy)))


def _apply(matrix: Floats, xy: Floats) -> Floats:
    """(3, n) a matrix times the rays (x, y, 1)."""
    return matrix[:, :2] @ xy + matrix[:, 2:]


def _sine_and_cosine(a: Floats, b: Floats) -> tuple[Floats, Floats]:
    """Of the angles between vectors (3, n), times their lengths."""
    x, y, z = cross_components(a, b)
    return np.sqrt(x * x + y * y + z * z), a[0] * b[0] + a[1] * b[1] + a[2] * b[2]


# Monomials p^i q^j of degree up to 2 and 4: the covariance of the two equations is a polynomial in p and q.
_QUADRATIC = ((0, 0), (1, 0), (0, 1), (2, 0), (1, 1), (0, 2))
_QUARTIC = tuple((i, degree - i) for degree in range(5) for i in range(degree, -1, -1))
_MONOMIAL_PRODUCTS = np.array(
    [[[(a[0] + b[0], a[1] + b[1]) == m for m in _QUARTIC] for b in _QUADRATIC] for a in _QUADRATIC], np.float64
)
# Change of the equations when src rotates by a and shifts by e: tau (a x r) + e on rows (1, 0, -p) and (0, 1, -q), r =
# (p, q, 1). Rows: axis of a or e; columns: the quadratic monomials.
_ROTATION_TERMS = np.zeros((2, 3, 6))
_ROTATION_TERMS[0, 0, 4], _ROTATION_TERMS[0, 1, [0, 3]], _ROTATION_TERMS[0, 2, 2] = -1.0, 1.0, -1.0
_ROTATION_TERMS[1, 0, [0, 5]], _ROTATION_TERMS[1, 1, 4], _ROTATION_TERMS[1, 2, 1] = -1.0, 1.0, 1.0
_TRANSLATION_TERMS = np.zeros((2, 3, 6))
_TRANSLATION_TERMS[0, 0, 0], _TRANSLATION_TERMS[0, 2, 1] = 1.0, -1.0
_TRANSLATION_TERMS[1, 1, 0], _TRANSLATION_TERMS[1, 2, 2] = 1.0, -1.0
_POSE_TERMS = np.hstack(
    [*np.block([[_ROTATION_TERMS, np.zeros((2, 3, 6))], [np.zeros((2, 3, 6)), _TRANSLATION_TERMS]])]
).T


def _pose_polynomials(covariance: Floats) -> Floats:
    """The pose part of S as polynomials in tau, p and q, from the covariance (6, 6) of the relative pose.

    Returns (9, 15): for each of S11, S12, S22 the factors of tau^2, tau and 1, over the monomials of degree up to 4.
    """
    # By equation, rotation or shift, and monomial; twice.
    forms = (_POSE_TERMS @ covariance @ _POSE_TERMS.T).reshape(2, 2, 6, 2, 2, 6).transpose(0, 3, 1, 4, 2, 5)
    turn, mixed, mirrored, shift = (forms.reshape(4, 4, 36)[[0, 1, 3]] @ _MONOMIAL_PRODUCTS.reshape(36, 15)).swapaxes(
        0, 1
    )
    return np.stack([turn, mixed + mirrored, shift], axis=1).reshape(9, 15)


def _quartic_monomials(p: Floats, q: Floats) -> Floats:
    """(15, n): the monomials of degree up to 4."""
    out = np.empty((15, p.size))
    out[0] = 1.0
    previous = 0
    for degree in range(1, 5):
        start = degree * (degree + 1) // 2
        np.multiply(out[previous : previous + degree], p, out=out[start : start + degree])
        np.multiply(out[previous + degree - 1], q, out=out[start + degree])
        previous = start
    return out


SymmetricMatrix2 = tuple[Floats, Floats, Floats]


@dataclass(frozen=True, slots=True)
class _Equations:
    """The two equations s g = h of each match in a block."""

    p: Floats
    q: Floats
    g1: Floats
    g2: Floats
    h1: Floats
    h2: Floats
    w: Floats
    pose: RelativePose

    @classmethod
    def from_matches(
        cls, ref_xy: Floats, src_xy: Floats, pose: RelativePose, lens: LensEffects | None = None
    ) -> _Equations:
        a, centre = pose.rotation.T, pose.centre
        if lens is not None:
            centre = centre[:, None] + lens.shift_m.T
        x, y = ref_xy
        u, v = src_xy
        w = a[2, 0] * u + a[2, 1] * v + a[2, 2]
        p = (a[0, 0] * u + a[0, 1] * v + a[0, 2]) / w
        q = (a[1, 0] * u + a[1, 1] * v + a[1, 2]) / w
        return cls(p, q, x - p, y - q, centre[0] - p * centre[2], centre[1] - q * centre[2], w, pose)

    def weights(self, view: VirtualView, baseline_m: float) -> tuple[Floats, Floats]:
        if view is VirtualView.LATERAL:
            return -self.h2, self.h1 - baseline_m
        if view is VirtualView.VERTICAL:
            return baseline_m - self.h2, self.h1
        # Displacements of equal size in all directions across the src ray: S = F F^T, F = [[1, 0, -p], [0, 1, -q]].
        pq = self.p * self.q
        return self.optimal_weights((1.0 + self.p * self.p, pq, 1.0 + self.q * self.q))

    def optimal_weights(self, spread: SymmetricMatrix2) -> tuple[Floats, Floats]:
        s11, s12, s22 = spread
        return s22 * self.g1 - s12 * self.g2, s11 * self.g2 - s12 * self.g1

    def depth(self, c1: Floats, c2: Floats) -> Floats:
        return (c1 * self.h1 + c2 * self.h2) / (c1 * self.g1 + c2 * self.g2)

    def variance(self, c1: Floats, c2: Floats, spread: SymmetricMatrix2) -> Floats:
        s11, s12, s22 = spread
        along = c1 * self.g1 + c2 * self.g2
        return (c1 * (c1 * s11 + 2.0 * c2 * s12) + c2 * c2 * s22) / (along * along)

    def normal(self, c1: Floats, c2: Floats) -> tuple[Floats, Floats, Floats]:
        scale = 1.0 / (c1 * self.g1 + c2 * self.g2)
        n1, n2 = c1 * scale, c2 * scale
        return n1, n2, -self.p * n1 - self.q * n2

    def covariance_terms(self, polynomials: Floats, noise: Floats, lens: LensEffects | None) -> Floats:
        """The polynomials of S in tau, (9, n): S11, S12, S22 with their factors of tau^2, tau and 1."""
        terms = polynomials @ _quartic_monomials(self.p, self.q)
        if lens is not None:
            (by_p, by_q), gain = self._src_jacobian(), self.pose.by_lens
            gain, ref, src, shift = map(
                plain, (np.zeros((6, 6)) if gain is None else gain, lens.ref, lens.src, lens.shift)
            )
            add_lens_terms(np.array([self.p, self.q, *by_p, *by_q]), self.pose.centre[2], gain, ref, src, shift, terms)
        terms[::3] += self.src_noise(noise)
        return terms

    def covariance(self, terms: Floats, depth: Floats) -> SymmetricMatrix2:
        """S11, S12, S22 at given depths.

        A point at depth s is at tau = s - Cz along the src ray r. A shift e and a rotation a of src move the ray there
        by e + tau a x r. Pixel errors enter the equations with -tau.
        """
        length = float(np.sqrt(self.pose.centre @ self.pose.centre))
        # Treat a negative or NaN depth as very far.
        s = np.where((depth > 0.0) & (depth < _MAX_DEPTH_BASELINES * length), depth, _MAX_DEPTH_BASELINES * length)
        np.maximum(s, _MIN_DEPTH_BASELINES * length, out=s)
        tau = s - self.pose.centre[2]
        out = terms[::3] * tau
        out += terms[1::3]
        out *= tau
        out += terms[2::3]
        return out[0], out[1], out[2]

    def _src_jacobian(self) -> tuple[tuple[Floats, Floats], tuple[Floats, Floats]]:
        """Derivatives of (p, q) by the src ray's coordinates."""
        a = self.pose.rotation.T
        scale = 1.0 / self.w
        return (
            ((a[0, 0] - self.p * a[2, 0]) * scale, (a[0, 1] - self.p * a[2, 1]) * scale),
            ((a[1, 0] - self.q * a[2, 0]) * scale, (a[1, 1] - self.q * a[2, 1]) * scale),
        )

    def src_noise(self, noise: Floats) -> SymmetricMatrix2:
        (j11, j12), (j21, j22) = self._src_jacobian()
        xx, xy, yy = noise
        k11, k12 = j11 * xx + j12 * xy, j11 * xy + j12 * yy
        k21, k22 = j21 * xx + j22 * xy, j21 * xy + j22 * yy
        return k11 * j11 + k12 * j12, k11 * j21 + k12 * j22, k21 * j21 + k22 * j22


def dlt_depth(ref_xy: Floats, src_xy: Floats, pose: RelativePose, lens: LensEffects | None = None) -> Floats:
    """Depth (n,) by DLT (Hartley and Zisserman, 12.2); negative or not finite if the rays do not meet."""
    src = np.empty((3, 4, ref_xy.shape[1]))
    src[:, :3], src[:, 3] = pose.rotation[:, :, None], pose.translation[:, None]
    if lens is not None:
        src[:, 3] -= pose.rotation @ lens.shift_m.T
    depth = np.empty(ref_xy.shape[1])
    with np.errstate(invalid="ignore"):
        fill_dlt_depths(plain(ref_xy), plain(src_xy[:, None] * src[2] - src[:2]), depth)
    return depth
