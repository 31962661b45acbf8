"""The settings of `match`."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

from pydantic import Field

from epitransfer.pipeline.core.settings import AutoDistance, StageConfig
from epitransfer.pipeline.inputs.setting_fields import Paths, path_field
from epitransfer.pipeline.match.networks.weights import find_matcher_weights


class MatchConfig(StageConfig):
    """Options of the matcher."""

    matcher: Literal["track", "sift", "xfeat", "raft", "dis"] = Field(
        "track",
        description="Matcher; track searches for corners along their epipolar lines, and leaves lost pairs to sift",
    )
    spacing_px: float = Field(
        24.0,
        ge=4.0,
        description="Distance between the corners that track follows on smooth ground, in the reduced image (px)",
    )
    max_image_px: int = Field(
        1600, ge=64, description="Longest side of the images for matching; track halves them to the nearest size (px)"
    )
    max_features: int | None = Field(
        None,
        ge=8,
        description="Maximum number of features or dense points per image, not for track; default: depends on the "
        "matcher (1)",
    )
    subpixel: bool = Field(
        True,
        description="Refine each match in larger images, estimate its covariance, and reject matches that do not fit",
    )
    weights: Paths = path_field("Neural network weights: a folder, a file, or FILE#sha256=HEX for your own")
    device: Literal["auto", "cpu", "cuda", "mps"] = Field("auto", description="Device for neural networks")
    band_sigmas: float = Field(
        4.0,
        gt=0.0,
        description="Half width of the search band around the epipolar line, in sigmas of pose and pixels (1)",
    )
    nearest_m: AutoDistance = Field(
        "auto", description="Smallest range of a point; auto: from the height above ground (m)"
    )
    sigma_px: float = Field(
        0.5, gt=0.0, description="One sigma of an unrefined position per axis, in the reduced image (px)"
    )
    consensus_px: float = Field(
        1.5, gt=0.0, description="Largest residual of an inlier to the epipolar geometry, in the reduced image (px)"
    )

    def source_files(self) -> list[Path]:
        """The weights of the matcher."""
        return [found.path for found in find_matcher_weights(self.matcher, self.weights)]
