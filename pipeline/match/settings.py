"""The settings of `match`."""

from __future__ import annotations

from pathlib import Path
from typing import Literal, get_args

from pydantic import Field, field_serializer, field_validator

from epitransfer.pipeline.core.settings import AutoDistance
from epitransfer.pipeline.inputs.readers.files import as_list, find_files
from epitransfer.pipeline.inputs.setting_fields import Paths, SourceConfig, path_field
from epitransfer.pipeline.match.networks.weights import find_matcher_weights
from epitransfer.pipeline.match.user_function import UserFunction

BuiltInMatcher = Literal["track", "sift", "xfeat", "raft", "dis"]


class MatchConfig(SourceConfig):
    """Options of the matcher."""

    matcher: BuiltInMatcher | str = Field(
        "track",
        description="track, sift, xfeat, raft, dis, or your own as module:function",
        json_schema_extra={"module": True},
    )
    matcher_files: Paths = path_field("Files that your matcher reads; a change makes the stage stale")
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

    @field_validator("matcher", mode="before")
    @classmethod
    def _check_matcher(cls, given: object) -> object:
        if not (isinstance(given, str) and (given in get_args(BuiltInMatcher) or UserFunction.parse(given))):
            *others, last = map(repr, get_args(BuiltInMatcher))
            raise ValueError(f"{', '.join(others)} or {last}; or module:function of a module that can be imported")
        return given

    @field_serializer("matcher")
    def _hide_folder(self, matcher: str) -> str:
        return self.user_function.name if self.user_function else matcher

    @property
    def user_function(self) -> UserFunction | None:
        """The user's matcher; None for one of ours."""
        return UserFunction.parse(self.matcher)

    def find_missing_sources(self) -> dict[str, str]:
        """As that of `StageConfig`. Weights have their own error, which says how to get them."""
        missing = super().find_missing_sources() if self.user_function else {}
        return {key: name for key, name in missing.items() if key != "weights"}

    def source_files(self) -> list[Path]:
        """The weights of our matcher, or the source and the files of the user's."""
        if user := self.user_function:
            named = (Path(file) for name in as_list(self.matcher_files) for file in find_files(name, ("",)))
            return [*user.list_files(), *named]
        return [found.path for found in find_matcher_weights(self.matcher, self.weights)]
