"""Decides whether photos determine a focal length. The orientation, the adjustment and the verdict all ask here.

If all photos look one way from one distance, a longer lens and a deeper scene give the same pixels. A tenth of a pixel
of unmodelled distortion then decides where a free focal length ends, so it must stay as given.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import ArrayLike

from epitransfer.pipeline.core.geometry.arrays import Bools

# Sigma of the focal length in an EXIF tag, as a share.
TAG_SIGMA = 0.04
# Photos determine a lens parameter if they leave less than this share of its prior sigma.
DETERMINED_SHARE = 0.4


def is_determined(sigma: ArrayLike, prior_sigma: ArrayLike, share: float = DETERMINED_SHARE) -> Bools:
    """Whether photos determine lens parameters, from their sigmas after and before an adjustment that frees them."""
    return np.less(sigma, np.multiply(share, prior_sigma))
