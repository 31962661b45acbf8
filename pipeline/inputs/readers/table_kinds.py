"""Tells which kind of typed table a file holds, if nothing but its content says so."""

from __future__ import annotations

import re
from contextlib import suppress
from enum import StrEnum

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.limits import CONTROL_BYTES
from epitransfer.pipeline.inputs.readers.files import read_source
from epitransfer.pipeline.inputs.readers.log_formats import is_known_format
from epitransfer.pipeline.inputs.readers.logs.pose_layouts import find_pose_table
from epitransfer.pipeline.inputs.readers.text.column_names import POSE_COLUMNS, match_columns
from epitransfer.pipeline.inputs.readers.text.control_points import parse_control_points
from epitransfer.pipeline.inputs.readers.text.known_lengths import parse_lengths
from epitransfer.pipeline.inputs.readers.text.survey_points import parse_survey
from epitransfer.pipeline.inputs.readers.text.text_table import is_image_name
from epitransfer.pipeline.inputs.readers.text.typed_text import is_number

TEXT_SUFFIXES = (".csv", ".txt", ".tsv", ".pos")
# Notes have a line or two that read like a row.
_FEWEST_POINTS = 3
# A longer text would take long to try, so its head decides.
_MOST_BYTES = min(1 << 20, CONTROL_BYTES.most)
_HEAD_BYTES = 1 << 16


class TableKind(StrEnum):
    """The typed tables that are no logs."""

    CONTROL = "control points"
    SURVEY = "surveyed points"
    LENGTHS = "known lengths"


def find_table_kind(location: str) -> TableKind | None:
    """The kind whose reader takes a file; None for logs and other texts."""
    data = read_source(location, _MOST_BYTES + 1)
    if len(data) > _MOST_BYTES:
        data = decode_text(data[:_HEAD_BYTES]).rpartition("\n")[0].encode()
    if is_known_format(location) and not _names_points(decode_text(data)):
        return None
    with suppress(EpiTransferError):
        parse_control_points(data, location)
        return TableKind.CONTROL
    with suppress(EpiTransferError):
        listed = parse_lengths(data, location)
        if listed.marks.points or listed.has_header:
            return TableKind.LENGTHS
    with suppress(EpiTransferError):
        survey = parse_survey(data, location)
        if survey.has_header or (len(survey.points) >= _FEWEST_POINTS and not survey.losses):
            return TableKind.SURVEY
    return None


def _names_points(text: str) -> bool:
    """Whether a table that could be a list of poses has no times or angles, and names that no camera gives."""
    table = find_pose_table(text)
    if table is None or not table.sample:
        return False
    found = match_columns(table.header, POSE_COLUMNS)
    if any(re.search("time|yaw|omega|qw", key) for key in found):
        return False
    if table.header and not re.search("name|label", table.header[found["image"][0].index].lower()):
        return False
    column = found["image"][0].index if table.header else 0
    names = [name for row in table.sample for name in row[column:][:1]]
    is_timed = not table.header and all(map(is_number, names))
    return not is_timed and not any(is_image_name(name) or re.search(r"\D\d{4}", name) for name in names)
