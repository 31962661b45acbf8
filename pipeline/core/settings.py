"""What the settings of all stages have in common."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field, field_validator
from pydantic.fields import FieldInfo

from epitransfer.pipeline.core.limits import MAX_FAILED_SHARE

# A distance in metres, or the one that `pair` finds for the flight.
AutoDistance = Annotated[float, Field(gt=0.0)] | Literal["auto"]


class StageConfig(BaseModel):
    """Base of the configuration of every stage."""

    model_config = ConfigDict(extra="forbid", frozen=True, allow_inf_nan=False)

    max_failed_share: float = Field(
        default=MAX_FAILED_SHARE,
        ge=0.0,
        le=1.0,
        description="Largest share of failed items; above it the run ends with exit code 8 (1)",
    )

    @field_validator("*", mode="before")
    @classmethod
    def _check_utf8(cls, value: Any) -> Any:
        """Rejects paths that are not UTF-8: the manifest cannot store them."""
        for text in value if isinstance(value, list | tuple) else (value,):
            if isinstance(text, str) and any("\ud800" <= character <= "\udfff" for character in text):
                raise ValueError("a name in UTF-8: rename the file or folder")
        return value

    def source_files(self) -> Sequence[Path | str]:
        """The files outside the run folder that the stage reads. It is stale when their content changes."""
        return ()

    def list_labelled_files(self) -> Sequence[Path | str]:
        """Those of them that the label of the points lists by name."""
        return self.source_files()

    def find_missing_sources(self) -> Mapping[str, str]:
        """By their keys, the files and folders that the settings name, and that are gone or empty."""
        return {}


def is_module_field(field: FieldInfo) -> bool:
    """Whether a configuration key may be "module:function". Like a path, it is stored with its folder."""
    extra = field.json_schema_extra
    return isinstance(extra, dict) and bool(extra.get("module"))


def is_path_field(field: FieldInfo) -> bool:
    """Whether a configuration key names files outside the run folder."""
    extra = field.json_schema_extra
    return isinstance(extra, dict) and bool(extra.get("path"))
