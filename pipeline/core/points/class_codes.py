"""The classes of points, by the codes of the ASPRS (LAS 1.4 R15, table 17), and what gives a point its class."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import IntEnum

import numpy as np
import pyarrow as pa

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Singles
from epitransfer.pipeline.core.points.colours import COLOURS

CLASS_COLUMNS = ("sigma_local_m", *COLOURS)
"""What a `Classifier` reads beside x, y, z and quality."""
Classifier = Callable[[pa.Table], tuple[AnyArray, Singles]]
"""The classes (n,) of the points of a table; and their heights above ground in m, or NaN."""


class PointClass(IntEnum):
    """The class of a point or of a cell."""

    OTHER = 1
    GROUND = 2
    LOW_VEGETATION = 3
    MEDIUM_VEGETATION = 4
    HIGH_VEGETATION = 5
    BUILDING = 6
    LOW_NOISE = 7
    WATER = 9
    HIGH_NOISE = 18

    @property
    def label(self) -> str:
        """Its name for people."""
        return self.name.lower().replace("_", " ")

    @property
    def colour(self) -> str:
        """Its colour in maps, such as "#ff8000"."""
        return _COLOURS[self]


NO_CLASS = 0
"""The value of a cell outside the map."""
VEGETATION = (PointClass.LOW_VEGETATION, PointClass.MEDIUM_VEGETATION, PointClass.HIGH_VEGETATION)
NOISE = (PointClass.LOW_NOISE, PointClass.HIGH_NOISE)

_COLOURS = {
    PointClass.OTHER: "#8c8c8c",
    PointClass.GROUND: "#d9c7a0",
    PointClass.LOW_VEGETATION: "#b8e186",
    PointClass.MEDIUM_VEGETATION: "#66bd63",
    PointClass.HIGH_VEGETATION: "#1a7837",
    PointClass.BUILDING: "#d6452f",
    PointClass.LOW_NOISE: "#c51b7d",
    PointClass.WATER: "#4393c3",
    PointClass.HIGH_NOISE: "#762a83",
}


def parse_classes(given: str | int | Sequence[int]) -> tuple[PointClass, ...]:
    """From codes, or from a text such as "2,6"."""
    text = str(given) if isinstance(given, str | int) else ",".join(map(str, given))
    known = {str(one.value): one for one in PointClass}
    words = {word.strip() for word in text.split(",")}
    if not words <= known.keys():
        raise UsageError(
            "E-EXPORT-11", "invalid --classes", found=text or "none",
            expected="codes with commas between them: " + ", ".join(f"{one.value} {one.label}" for one in PointClass),
        )  # fmt: skip
    return tuple(sorted(known[word] for word in words))


def leave_unclassified(table: pa.Table) -> tuple[AnyArray, Singles]:
    """The `Classifier` of a map without ground."""
    return np.full(table.num_rows, PointClass.OTHER, np.uint8), np.full(table.num_rows, np.nan, np.float32)
