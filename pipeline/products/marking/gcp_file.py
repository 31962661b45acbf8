"""The text of a gcp_list.txt with the given and the certain marks, and the points in it that have none yet."""

from __future__ import annotations

import re
from collections.abc import Mapping

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.limits import CONTROL_BYTES
from epitransfer.pipeline.inputs.readers.files import read_source
from epitransfer.pipeline.inputs.readers.text.control_points import ControlPoint, parse_control_points
from epitransfer.pipeline.inputs.readers.text.survey_points import SurveyList, load_survey
from epitransfer.pipeline.products.marking.survey_marks import MarkedSurvey, MarkState, PointSighting

_WRITTEN = (MarkState.GIVEN, MarkState.CERTAIN)
_HEADER = "# x\ty\tz\tcolumn\trow\timage\tname\tsigma_horizontal_m\tsigma_vertical_m"

# Rows without a mark are comments, so that other programs skip them. People leave out the `#`, or put the name first.
UNMARKED = "# not marked:"
_NUMBER, _GAP = r"[-+]?\d+(?:\.\d*)?", r"[ \t]+"
_XYZ = _GAP.join(f"(?P<{axis}>{_NUMBER})" for axis in "xyz")
_SIGMAS = r"(?:\t(?P<across>[^\t]+)\t(?P<up>[^\t]+))?"
_UNMARKED_ROWS = (
    re.compile(rf"{UNMARKED}\s+{_XYZ}\t(?P<name>[^\t]+){_SIGMAS}"),
    re.compile(rf"{_XYZ}{_GAP}(?P<name>\S+)"),
    re.compile(rf"(?P<name>[^#\s]\S*){_GAP}{_XYZ}"),
)
_MARK_ROW = re.compile(rf"^\s*(?:{_NUMBER}{_GAP}){{5}}\S+\.[A-Za-z]{{3,4}}\b", re.MULTILINE)


def load_points(location: str, crs: CRS | None = None) -> SurveyList:
    """As `load_survey`; a gcp_list.txt may also have rows with only the coordinates and the name of a point."""
    text = decode_text(read_source(location, CONTROL_BYTES.most + 1))
    lines = text.splitlines()
    rows = [next(filter(None, (one.fullmatch(line.strip()) for one in _UNMARKED_ROWS)), None) for line in lines]
    if not any(rows) or not (UNMARKED in text or _MARK_ROW.search(text)):
        return load_survey(location, crs)
    listed = parse_control_points(
        "".join("\n" if row else f"{line}\n" for line, row in zip(lines, rows, strict=True)).encode(), location
    )
    more: dict[tuple[float, float, float], ControlPoint] = {}
    losses = list(listed.losses)
    for row in filter(None, rows):
        stated = (row.groupdict().get(key) or "" for key in ("across", "up"))
        sigmas = (float(one) if re.fullmatch(_NUMBER, one) else None for one in stated)
        xyz = float(row["x"]), float(row["y"]), float(row["z"])
        known = next(
            (one for one in (*listed.points, *more.values()) if row["name"] == one.name or xyz == one.xyz), None
        )
        if known is None:
            more[xyz] = ControlPoint(row["name"], xyz, *sigmas)
        elif (known.name, known.xyz) != (row["name"], xyz):
            losses.append(f"a row of {row['name']} without a mark contradicts point {known.name}, and was left out")
    return SurveyList(location, crs or listed.crs, (*listed.points, *more.values()), listed.image_points, tuple(losses))


def format_head(survey: SurveyList) -> list[str]:
    """The lines above the rows. Accuracies need a header; as a comment, OpenDroneMap skips it."""
    has_sigmas = any(point.sigma_horizontal_m or point.sigma_vertical_m for point in survey.points)
    return [" ".join(survey.crs.srs.split()) if survey.crs else "", *[_HEADER] * has_sigmas]


def format_sigmas(point: ControlPoint) -> list[str]:
    """The cells after the name."""
    sigmas = (point.sigma_horizontal_m, point.sigma_vertical_m)
    return [f"{sigma:.6g}" if sigma else "NaN" for sigma in sigmas] if any(sigmas) else []


def format_position(point: ControlPoint) -> list[str]:
    """The first three cells, with the digits of the survey."""
    return [f"{value:.14g}" for value in point.xyz]


def rounded_pixel(view: PointSighting) -> list[float]:
    """The mark of a view that has one; a given mark keeps its digits."""
    pixel = np.asarray(view.pixel)
    return (pixel if view.state is MarkState.GIVEN else pixel.round(2)).tolist()


def _format_row(point: ControlPoint, image: str, u_px: float, v_px: float) -> str:
    texts = ('"' + text.replace('"', '""') + '"' if '"' in text else text for text in (image, point.name))
    return "\t".join([*format_position(point), str(u_px), str(v_px), *texts, *format_sigmas(point)])


def format_gcp_list(marked: MarkedSurvey, images: Mapping[str, str]) -> str:
    """The whole file; `images` has the name of each photo by frame_id."""
    rows = [
        _format_row(one.point, images[view.photo.frame_id], *rounded_pixel(view))
        for one in marked.points
        for view in one.views
        if view.state in _WRITTEN
    ]
    rows += [_format_row(marked.survey.points[m.point_index], m.image, m.u_px, m.v_px) for m in marked.other_marks]
    if marked.browsed and rows:
        unmarked = (one.point for one in marked.points if not any(view.state in _WRITTEN for view in one.views))
        rows += ["\t".join([UNMARKED, *format_position(one), one.name, *format_sigmas(one)]) for one in unmarked]
    return "\n".join([*format_head(marked.survey), *rows, ""])
