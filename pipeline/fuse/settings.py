"""The settings of `fuse`."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field, model_validator

from epitransfer.pipeline.core.points.tiling import USUAL_TILE_M
from epitransfer.pipeline.core.settings import StageConfig


class FuseConfig(StageConfig):
    """Options of the fusion."""

    voxel_m: float = Field(
        0.0, ge=0.0, description="Keep only the most accurate point per cube with this edge; 0: keep all points (m)"
    )
    min_observations: int = Field(1, ge=1, description="Smallest number of pairs that observe a point (1)")
    tile_m: Annotated[int, Field(gt=0)] | None = Field(
        None,
        description="Edge of an output tile, a multiple of voxel_m; default: 100 for a scene 5 to 200 m away, else a "
        "size that suits its distance; sparse points get up to ten times that, as far as a tile then holds at most "
        "about 200,000 depths (m)",
    )

    @model_validator(mode="after")
    def _check_tile_size(self) -> FuseConfig:
        if not self.fits_voxels(self.tile_m or USUAL_TILE_M):
            raise ValueError("fuse.tile_m must be a multiple of fuse.voxel_m")
        return self

    def fits_voxels(self, tile_m: int) -> bool:
        """Whether no cube of `voxel_m` reaches across the edge of such a tile."""
        return not self.voxel_m or abs(tile_m / self.voxel_m - round(tile_m / self.voxel_m)) <= 1e-9
