"""The kinds of settings that several stages have."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geodesy.enu import is_engineering
from epitransfer.pipeline.core.settings import StageConfig, is_path_field
from epitransfer.pipeline.inputs.readers.files import IMAGE_SUFFIXES, as_list, find_files, is_url
from epitransfer.pipeline.inputs.readers.text.positions_crs import parse_crs_line

Paths = str | tuple[str, ...] | None


def path_field(description: str) -> Any:
    """An optional setting that names files outside the run folder."""
    return Field(None, description=description, json_schema_extra={"path": True})


class SourceConfig(StageConfig):
    """The settings of a stage that reads files outside the run folder."""

    def find_missing_sources(self) -> dict[str, str]:
        """As that of `StageConfig`. A URL never counts as gone, nor does a geoid: PROJ may know it by its name."""
        missing: dict[str, str] = {}
        for key in (key for key, field in type(self).model_fields.items() if is_path_field(field) and key != "geoid"):
            value = getattr(self, key)
            suffixes = IMAGE_SUFFIXES if key == "photos" and isinstance(value, str) else ("",)
            for name in as_list(value):
                if isinstance(name, str) and not is_url(name) and not _has_files(name, suffixes):
                    missing.setdefault(key, name)
        return missing


def _has_files(name: str, suffixes: tuple[str, ...]) -> bool:
    try:
        return bool(find_files(name, suffixes))
    except InputError:
        return False


def datum_field(of_what: str) -> Any:
    """An optional height datum of surveyed data."""
    choices = "ellipsoidal, egm96, egm2008, navd88 (in m), or a vertical CRS with its own unit (EPSG:6360)"
    return Field(None, description=f"Height datum of {of_what}: {choices}")


ControlSigma = Annotated[float, Field(gt=0.0, description="One sigma of the control point coordinates per axis (m)")]


def _crs_on_earth(value: object) -> str | None:
    if value is not None and is_engineering(parse_crs_line(str(value))):
        raise ValueError("a CRS on earth, such as EPSG:32617+5703")
    return None if value is None else str(value)


TileCrs = Annotated[
    str | None,
    BeforeValidator(_crs_on_earth),
    Field(description="CRS of the tiles, whatever their headers say, such as EPSG:32617+5703"),
]
TileKind = Annotated[
    Literal["auto", "surface", "terrain"],
    Field(
        description="What the tiles show. surface: also houses and trees; terrain: bare earth, so that only open "
        "ground is compared; auto: from the data"
    ),
]
TileClasses = Annotated[
    tuple[Annotated[int, Field(ge=0, le=255)], ...],
    BeforeValidator(lambda given: str(given).split(",") if isinstance(given, int | str) else given),
    Field(description="LiDAR classes that are used, such as [2, 6]; default: all but the noise in 7 and 18"),
]


def list_outline_files(path: str | None) -> list[Path]:
    """The files that a setting names, with those that a shapefile has beside it."""
    if not path:
        return []
    from epitransfer.pipeline.inputs.readers.text.outlines import outline_files  # noqa: PLC0415 - slow

    return outline_files(Path(path)) or [Path(path)]


def path_or_url(name: str) -> Path | str:
    """A URL stays text, since a path would lose one of its slashes."""
    return name if is_url(name) else Path(name)
