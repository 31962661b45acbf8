"""The words for a contradiction between a map and what ties it, or what it is measured against."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

from epitransfer.pipeline.core.errors import EmptyResultError, InputError
from epitransfer.pipeline.core.facts import Cause, Contradiction
from epitransfer.pipeline.quality.rounding import format_metres

OF_SINGLE_POINTS = frozenset({Cause.ONE_POINT, Cause.SAME_HEIGHT})
"""The causes that lie in the rows of a list, and not in its CRS."""
# Of the source, against the map without it.
_WORDS = {
    Cause.PLACE: "all is {east:+.2f} m east and {north:+.2f} m north (probably another CRS, or another place)",
    Cause.DATUM: "all heights are {size} {way} (probably another height datum)",
    Cause.UNIT: "the heights are {ratio:.2f} times as large (probably feet and metres are mixed up)",
    Cause.SAME_HEIGHT: "all heights are the same, although the ground is not level (probably a placeholder)",
    Cause.RELIEF: "the relief is {ratio:.2f} times as high (probably another unit, or other ground)",
    Cause.SCALE: "lengths are {ratio:.3f} times as large (probably another unit or CRS)",
    Cause.TURN: "all is turned, by up to {size} (probably another grid)",
    Cause.TILT: "all is tilted, by up to {size} (probably one wrong height, or other ground)",
    Cause.BEND: "the ground is domed, by up to {size} (probably other ground, or a changed site)",
    Cause.ONE_POINT: "{name} alone is {size} off (probably a blunder in its coordinates or marks)",
}


def describe_contradictions(found: Iterable[Contradiction]) -> str:
    """How a source differs from the map, with the likely causes; a part of a sentence."""

    def describe(one: Contradiction) -> str:
        east, north, up = one.moved_m
        size, way = format_metres(math.hypot(*one.moved_m)), "higher" if up > 0.0 else "lower"
        return _WORDS[one.cause].format(east=east, north=north, size=size, way=way, ratio=one.ratio, name=one.name)

    return "; ".join(map(describe, found))


@contextmanager
def naming_causes(source: str, find: Callable[[], Sequence[Contradiction]]) -> Iterator[None]:
    """Adds the likely causes to the error of a source that does not fit."""
    try:
        yield
    except (EmptyResultError, InputError) as error:
        if found := find():
            error.found += f"; {source}, {describe_contradictions(found)}"
        raise
