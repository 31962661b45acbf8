"""The settings of `pair`."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field, model_validator

from epitransfer.pipeline.core.settings import AutoDistance, StageConfig

Fraction = Annotated[float, Field(ge=0.0, le=1.0)]


class PairConfig(StageConfig):
    """Limits for the selected pairs."""

    baseline_m: tuple[float, float] | Literal["auto"] = Field(
        default="auto",
        description="Shortest and longest baseline, such as [8, 16]; auto: from the height above ground (m)",
    )
    max_view_angle_deg: float = Field(
        default=45.0, gt=0.0, le=90.0, description="Largest angle between the optical axes (deg)"
    )
    min_overlap: float = Field(
        default=0.4,
        ge=0.0,
        le=1.0,
        description="Smallest share of the ground in the first image (ref) that the second (src) shows too (1)",
    )
    roi: Literal["ground", "image"] | tuple[Fraction, Fraction, Fraction, Fraction] = Field(
        default="ground",
        description="Part of the ref image that must not contain the epipole (the place of the other camera): ground "
        "(within max_range_m), image, or [left, top, right, bottom] as fractions of the image",
    )
    epipole_margin_px: float = Field(
        default=50.0, description="Smallest distance between the epipole and that part (px)"
    )
    above_ground_m: Literal["auto"] | float = Field(
        default="auto",
        description="Height above the ground (m); it also gives a missing focal length; auto: from log or photos",
    )
    max_range_m: AutoDistance = Field(
        default="auto",
        description="Largest range of the ground used for min_overlap and roi; auto: from the height above ground (m)",
    )
    per_photo: int = Field(
        default=8, ge=1, description="Number of best pairs that each photo keeps; more cost time and add little (1)"
    )
    consecutive: bool = Field(
        default=False, description="Pair each photo only with the last earlier one within these limits, as in the paper"
    )

    @model_validator(mode="after")
    def _check_baseline(self) -> PairConfig:
        if self.baseline_m != "auto" and not 0.0 < self.baseline_m[0] < self.baseline_m[1]:
            raise ValueError("baseline_m must be [shortest, longest] with 0 < shortest < longest")
        return self
