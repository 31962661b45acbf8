"""Loads the known lengths of `refine.distances`, with the marks of their ends."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.inputs.control_points import GroundControlPoint, MarkablePhotos, match_observations
from epitransfer.pipeline.inputs.readers.text.control_points import GcpList, load_control_points, point_key
from epitransfer.pipeline.inputs.readers.text.known_lengths import KnownLength, load_lengths, surveyed_list
from epitransfer.pipeline.refine.control.length_scale import MarkedLengths

_Setting = str | Sequence[Any]


def read_length_lists(distances: _Setting, control_points: str | None) -> tuple[list[KnownLength], list[GcpList]]:
    """The lengths, and the lists with marks: the files of `distances`, then `control_points`."""
    entries = [distances] if isinstance(distances, str) else distances
    files = [load_lengths(entry) for entry in entries if isinstance(entry, str)]
    lengths = [KnownLength(*entry) for entry in entries if not isinstance(entry, str)]
    lengths += [length for file in files for length in file.lengths]
    lists = [file.marks for file in files if file.marks.points or file.marks.losses]
    if named := control_points:
        lists.append(load_control_points(named) if surveyed_list(named) else load_lengths(named).marks)
    if not (lengths and any(listed.points for listed in lists)):
        raise MissingInformationError(
            "E-LENGTH-02", "the known lengths have no marks" if lengths else "the marks have no known length",
            where="refine.distances", expected="rows such as 'A IMG_0001.JPG column row', and such as 'A B 2.5'",
            hint='write both into one file, or name both: refine.distances = ["marks.txt", ["A", "B", 2.5]]',
        )  # fmt: skip
    return lengths, lists


def match_marked_lengths(
    distances: _Setting, control_points: str | None, photos: MarkablePhotos, cameras: Mapping[str, Camera]
) -> tuple[MarkedLengths, list[str]]:
    """The lengths with their marks in the frames that have `cameras`, and warnings."""
    (lengths, lists), points, warnings = (
        read_length_lists(distances, control_points),
        dict[str, GroundControlPoint](),
        [],
    )
    for listed in lists:
        # Refine tells what is wrong with a list of control points.
        is_survey = listed.where == control_points and surveyed_list(control_points)
        warnings += [] if is_survey else [f"known lengths: {listed.where}: {text}" for text in listed.losses]
        if not listed.points:
            continue
        found, left_out = match_observations(listed, np.zeros((len(listed.points), 3)), 1.0, photos, cameras)
        points = {point.name.casefold(): point for point in found} | points
        if left_out and not is_survey:
            row, why = next(iter(left_out.items()))
            warnings.append(f"known lengths: {pluralize(len(left_out), 'mark')} not used, for example {row}: {why}")
    return MarkedLengths([_respell(length, points) for length in lengths], points), warnings


def _respell(length: KnownLength, points: Mapping[str, GroundControlPoint]) -> KnownLength:
    """The length with the names of its marks, if they differ in their spaces."""
    spellings = {point_key(point.name): point.name for point in points.values()}
    one, other = (
        name if name.casefold() in points else spellings.get(point_key(name), name)
        for name in (length.one, length.other)
    )
    return replace(length, one=one, other=other)
