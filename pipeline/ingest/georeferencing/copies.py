"""Finds photos that are there twice, by their pictures. A copy would count as a second measurement."""

from __future__ import annotations

import posixpath
import re
from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import replace

import cv2
import numpy as np

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.geometry.arrays import Singles
from epitransfer.pipeline.ingest.georeferencing.offers import offer_tags
from epitransfer.pipeline.ingest.georeferencing.photo_sets import distance_m
from epitransfer.pipeline.ingest.georeferencing.pose_choice import with_place
from epitransfer.pipeline.inputs.readers.files import read_source
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_reduced
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

# Pictures are compared at this width and height.
_COMPARED_PX = 192
# Correlation of the details of one picture that was saved twice. A shift of a pixel leaves far less.
_ALIKE = 0.95
# Details with a smaller standard deviation are noise, in grey values.
_LEAST_DETAIL = 0.5
# A name up to its running number. Programs add their own words after that.
_ORIGINAL_NAME = re.compile(r".*\d{3,}")
# A photo is compared with at most so many others for each clue.
_MOST_COMPARED = 3
# Programs that round or correct a position move it less.
_REWRITTEN_M = 50.0


def mark_copies(records: Sequence[PhotoRecord]) -> list[PhotoRecord]:
    """Marks the copies as not usable. Each may give its original the tags that it lacks.

    The original is the largest picture, and then that in the topmost folder.
    """
    out = list(records)
    readable = [row for row, record in enumerate(records) if record.sha256 and not record.image_problem]
    by_file: dict[str, int] = {}
    by_clue: dict[Hashable, list[int]] = defaultdict(list)
    for row in sorted(readable, key=lambda row: _rank_as_original(records[row])):
        record = records[row]
        clues = list(_list_clues(record))
        alike = dict.fromkeys(other for clue in clues for other in by_clue[clue][-_MOST_COMPARED:])
        original = by_file.get(record.sha256)
        if original is None:
            original = next((other for other in alike if _is_copy(record, records[other])), None)
        by_file.setdefault(record.sha256, row if original is None else original)
        if original is None:
            for clue in clues:
                by_clue[clue].append(row)
        else:
            problem = f"a copy of {records[original].location}, which is used instead"
            out[row] = replace(record, image_problem=problem, is_copy=True)
            out[original] = _adopt_tags(out[original], record)
    return out


def _rank_as_original(record: PhotoRecord) -> tuple[int, int]:
    return -record.width * record.height, record.location.count("/")


def _list_clues(record: PhotoRecord) -> Iterator[Hashable]:
    """A copy keeps the time of its original, or the start of its name."""
    if record.time:
        yield record.time, record.model
    if name := _ORIGINAL_NAME.match(_name(record)):
        yield name[0]


def _name(record: PhotoRecord) -> str:
    return posixpath.splitext(posixpath.basename(record.location))[0].casefold()


def _is_copy(record: PhotoRecord, original: PhotoRecord) -> bool:
    if record.serial and original.serial and record.serial != original.serial:
        return False
    if record.time != original.time and _is_elsewhere(record, original):
        return False
    # The frames of a hover look alike, but are neighbours in one folder with other tags.
    is_neighbour = posixpath.dirname(record.location) == posixpath.dirname(original.location)
    has_same_name = _name(original) in _name(record) or _name(record) in _name(original)
    has_same_tags = record.position is not None and offer_tags(record) == offer_tags(original)
    if is_neighbour and not (has_same_name or has_same_tags):
        return False
    return _show_the_same(record, original)


def _is_elsewhere(one: PhotoRecord, other: PhotoRecord) -> bool:
    """A mission may be repeated to the centimetre. Only a program that has rewritten a file changes its digits."""
    if one.position is None or other.position is None:
        return False
    forms = {(photo.width, photo.time_source, require(photo.position).source) for photo in (one, other)}
    return distance_m(one.position, other.position) > (_REWRITTEN_M if len(forms) > 1 else 0.0)


def _show_the_same(one: PhotoRecord, other: PhotoRecord) -> bool:
    details = [_read_details(record.location).ravel() for record in (one, other)]
    return bool(min(map(np.std, details)) > _LEAST_DETAIL and np.corrcoef(details[0], details[1])[0, 1] > _ALIKE)


def _read_details(location: str) -> Singles:
    """A small picture without its coarse shapes, which neighbouring photos share too."""
    grey = cv2.cvtColor(decode_reduced(read_source(location), 2 * _COMPARED_PX), cv2.COLOR_RGB2GRAY)
    small = cv2.resize(grey.astype(np.float32), (_COMPARED_PX, _COMPARED_PX), interpolation=cv2.INTER_AREA)
    return np.asarray(cv2.GaussianBlur(small, (0, 0), 0.7) - cv2.GaussianBlur(small, (0, 0), 2.0), np.float32)


def _adopt_tags(original: PhotoRecord, copy: PhotoRecord) -> PhotoRecord:
    """The original with the time and pose of the copy where it has none, or a position that is stated as worse."""
    adopted = original
    if copy.position and (original.position is None or _is_more_accurate(copy, original)):
        adopted = with_place(adopted, offer_tags(copy).place)
    if copy.attitude and original.attitude is None:
        adopted = replace(adopted, attitude=copy.attitude, attitude_sigmas_deg=copy.attitude_sigmas_deg)
    if adopted is not original:
        note = f"its pose comes from the tags of its copy in {posixpath.basename(posixpath.dirname(copy.location))}/"
        problem = "" if adopted.position and adopted.attitude else copy.pose_problem or original.pose_problem
        adopted = replace(adopted, pose_problem=problem, notes=(*original.notes, note))
    if copy.time and original.time is None:
        adopted = replace(adopted, time=copy.time, time_source=copy.time_source)
    return adopted


def _is_more_accurate(copy: PhotoRecord, original: PhotoRecord) -> bool:
    """As after PPK: it states a smaller sigma, or its position was corrected."""
    copy_m, original_m = (record.sigmas("").position_m[0] for record in (copy, original))
    return copy_m < original_m or (copy_m == original_m and copy.trust > original.trust)
