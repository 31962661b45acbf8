"""The settings of `depth`."""

from __future__ import annotations

from typing import Literal

from pydantic import Field, field_validator

from epitransfer.pipeline.core.settings import AutoDistance, StageConfig

Method = Literal["epitransfer", "dlt", "epitransfer-lateral", "epitransfer-vertical"]


class DepthConfig(StageConfig):
    """Methods and limits."""

    methods: tuple[Method, ...] = Field(
        ("epitransfer", "dlt"), min_length=1, description="Methods; the points use the first one"
    )
    virtual_view: Literal["adaptive", "lateral", "vertical"] = Field(
        "adaptive", description="Virtual view of epitransfer; adaptive: the best view for the covariance of each point"
    )
    virtual_baseline_m: AutoDistance = Field(
        "auto",
        description="Distance between ref and a lateral or vertical virtual view; auto: ten times the baseline of each "
        "pair (m)",
    )
    max_relative_sigma: float = Field(
        0.25, gt=0.0, le=1.0, description="Largest own sigma of a kept depth, as a share of the depth (1)"
    )
    max_miss_sigmas: float = Field(
        4.0,
        gt=0.0,
        description="Largest distance between the two rays of a kept depth, in sigmas of pose and pixels (1)",
    )
    max_range_m: AutoDistance = Field(
        "auto",
        description="Largest range of a kept depth; auto: 3.2 times the distance of the scene, and four times as far "
        "where a third photo confirms an accurate depth (m)",
    )

    @field_validator("methods", mode="before")
    @classmethod
    def _list_single_method(cls, given: object) -> object:
        return [given] if isinstance(given, str) else given
