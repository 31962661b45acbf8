"""The depth of every pixel from two images in memory."""

from __future__ import annotations

from typing import NamedTuple

import cv2
import numpy as np
from numpy.typing import ArrayLike

from epitransfer.pipeline.core.errors import invalid_argument
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Singles
from epitransfer.pipeline.core.geometry.poses import CameraPose, RelativePose
from epitransfer.pipeline.core.geometry.transfer import VirtualView, transfer_depths_with_sigma
from epitransfer.pipeline.depth.pair_arguments import CameraLike, PoseLike
from epitransfer.pipeline.depth.pair_depth import OrientedPair, orient_pair
from epitransfer.pipeline.inputs.images.reading import resize_image
from epitransfer.pipeline.products.stereo.completion import complete_depths
from epitransfer.pipeline.products.stereo.consistency import STRIDE, RawDepths, check_depths
from epitransfer.pipeline.products.stereo.edges import ColourView, NearPhotos
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS, DenseOptions
from epitransfer.pipeline.products.stereo.sweep import GreyView, search_depths
from epitransfer.pipeline.products.stereo.views import PinholeView, count_levels, resize_for_map

# The search has its own sigma for the matches. This one only keeps exact poses from being singular.
_MATCH_SIGMA_PX = 0.02
# The world's z axis is the vertical if the image's up is at least this much along it, as a cosine.
_UPRIGHT = 0.3


class PairDepthMap(NamedTuple):
    """The depths (height, width) of all pixels of the ref image; NaN where unknown."""

    depth_m: Singles  # Along the optical axis
    sigma_m: Singles  # From the errors of the matches and of both poses


def depth_map_from_pair(
    ref_image: ArrayLike,
    src_image: ArrayLike,
    camera: CameraLike,
    ref_pose: PoseLike,
    src_pose: PoseLike,
    *,
    sigma_m: float = 0.05,
    sigma_deg: float = 1.0,
    max_image_px: int | None = None,
) -> PairDepthMap:
    """The metric depth of every pixel of one image, from a second image of the same camera and both poses.

    The arguments and errors are those of `depth_from_pair`. Larger images are searched with a longer side of
    `max_image_px`, by default as in the stage `dense`; the result always has the size of the image.
    """
    if max_image_px is not None and not 64 <= max_image_px < np.inf:
        raise invalid_argument("max_image_px", repr(max_image_px), "None, or at least 64")
    pair = orient_pair(ref_image, src_image, camera, ref_pose, src_pose, sigma_m, sigma_deg)
    return compute_pair_map(pair, max_image_px and int(max_image_px), DENSE_OPTIONS)


def compute_pair_map(pair: OrientedPair, max_image_px: int | None, options: DenseOptions) -> PairDepthMap:
    """The map of a pair with its sparse depths."""
    small = resize_for_map(pair.camera, max_image_px)
    levels, photos = count_levels(max(small.width, small.height)), []
    for image, pose in zip(pair.images, pair.poses, strict=True):
        view = PinholeView.from_camera(small, pose, np.zeros(3), levels)
        grey = resize_image(image, (small.width, small.height))
        photos.append(GreyView(view, view.undistort(grey, grey)[0]))
    (ref, src), pose = photos, pair.poses[0]
    seeds = (pair.camera.rays(pair.depths.pixels) * pair.depths.depth_m[:, None]) @ pose.rotation.T + pose.centre
    seeds = seeds[src.view.project(seeds)[1] > 0.0]
    searches = (search_depths(a, [b], seeds, levels, options) for a, b in ((ref, src), (src, ref)))
    raw, other = (RawDepths.from_search(found, options) for found in searches)
    checked = check_depths(ref.view, raw, [(src.view, other)], np.inf, options)
    theirs = check_depths(src.view, other, [(ref.view, raw)], np.inf, options)
    both = NearPhotos(ColourView.from_grey(ref, checked.inverse), [ColourView.from_grey(src, theirs.inverse)], seeds)
    whole = complete_depths(ref, raw, checked, [(src.view, other)], _guess_up(pose), options, both)
    bands = whole.resample(ref.view, _pose_errors(ref.view, src.view, pair.relative, whole.sample()))
    size = pair.camera.width, pair.camera.height
    return PairDepthMap(
        *(np.asarray(cv2.resize(band, size, interpolation=cv2.INTER_NEAREST_EXACT), np.float32) for band in bands)
    )


def _guess_up(pose: CameraPose) -> Floats:
    """Where the sky is, in a world whose axes may be any."""
    top = -pose.rotation[:, 1]
    return np.array([0.0, 0.0, np.sign(top[2])]) if abs(top[2]) > _UPRIGHT else top


def _pose_errors(ref: PinholeView, src: PinholeView, pose: RelativePose, inverse: AnyArray) -> Singles:
    """The sigma that the relative pose gives each sample, as a share of its depth."""
    known, shares = inverse > 0.0, np.zeros(inverse.shape, np.float32)
    points = ref.points(STRIDE * np.argwhere(known)[:, ::-1], 1.0 / inverse[known])
    in_ref, in_src = (((points - view.pose.centre) @ view.pose.rotation).T for view in (ref, src))
    noise = np.outer([1.0, 0.0, 1.0], np.full(len(points), (_MATCH_SIGMA_PX / src.pinhole.fx) ** 2))
    rays = in_ref[:2] / in_ref[2], in_src[:2] / in_src[2]
    found = transfer_depths_with_sigma(*rays, pose, VirtualView.ADAPTIVE, noise)
    shares[known] = np.sqrt(found.variance_m2) * inverse[known]
    return shares
