"""The page on which people check and correct the marks of surveyed points: one file that needs no server.

On a loose map, it shows whole photos instead of crops; these are files beside it.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.inputs.readers.text.control_points import ControlPoint
from epitransfer.pipeline.products.marking.carrying import Crop
from epitransfer.pipeline.products.marking.gcp_file import (
    UNMARKED,
    format_head,
    format_position,
    format_sigmas,
    rounded_pixel,
)
from epitransfer.pipeline.products.marking.loose_maps import (
    FEWEST_MARKED,
    MOST_MISFIT,
    PREVIEW_PX,
    UPSIDE_DOWN,
    photo_files,
)
from epitransfer.pipeline.products.marking.pattern import MOST_SIGMAS
from epitransfer.pipeline.products.marking.survey_marks import MOST_RESIDUAL_PX, MarkedSurvey, PointSighting, PosedMap
from epitransfer.pipeline.products.report.page import load_template
from epitransfer.pipeline.quality.verdict import Judgement

# Of the polynomial that stands for the lens within a crop, and in a whole photo; so the page needs no lens model.
_CROP_DEGREE, _PHOTO_DEGREE = 3, 7
_CLOUD_POINTS = 30_000  # Of the map; they give the depth of a single mark
_Powers = Sequence[tuple[int, int]]


def render_marks_page(
    marked: MarkedSurvey, images: Mapping[str, str], run: Path, judgement: Judgement | None = None
) -> str:
    """The HTML of the page; `images` has the name of each photo by frame_id."""
    degree = _PHOTO_DEGREE if marked.browsed else _CROP_DEGREE
    powers = [(i, j) for i in range(degree + 1) for j in range(degree + 1 - i)]
    describe = _describe_mark if marked.browsed else partial(_describe_view, powers=powers)
    data = {
        "album": marked.browsed and _describe_album(marked.browsed, images, powers),
        "head": format_head(marked.survey),
        "powers": powers,
        "mostSigmas": MOST_SIGMAS,
        "mostResidualPx": MOST_RESIDUAL_PX,
        "covariance": {"across": marked.model.across.tolist(), "up": marked.model.up.tolist()},
        "points": [
            {
                **_describe_point(one.point),
                "note": one.note,
                "surveyed": one.surveyed_m.tolist(),
                "place": one.square.centre_m.tolist(),
                "slope": one.square.slope.tolist(),
                "views": [describe(view, images[view.photo.frame_id]) for view in one.views],
            }
            for one in marked.points
        ],
        "otherRows": [
            {
                **_describe_point(marked.survey.points[one.point_index]),
                "image": one.image,
                "pixel": (one.u_px, one.v_px),
            }
            for one in marked.other_marks
        ],
    }
    return load_template("marks.html.jinja").render(
        data=data | {"key": digest_json(data)},
        run=run,
        outside=marked.outside,
        survey=Path(marked.survey.where).name,
        verdict=judgement.describe() if judgement and judgement.needs_warning else "",
    )


def _describe_point(point: ControlPoint) -> dict[str, Any]:
    return {"name": point.name, "position": format_position(point), "sigmas": format_sigmas(point)}


def _describe_album(site: PosedMap, images: Mapping[str, str], powers: _Powers) -> dict[str, Any]:
    """All photos, and what the page needs to place the survey."""
    cloud = site.ground.points_m[:: len(site.ground.points_m) // _CLOUD_POINTS + 1]
    return {
        "photos": [
            _describe_view(PointSighting(one, Crop.whole(one)), images[one.frame_id], powers)
            | {"files": photo_files(k)}
            for k, one in enumerate(site.photos)
        ],
        "cloud": cloud.round(3).tolist(), "previewPx": PREVIEW_PX, "unmarked": UNMARKED,
        "fewestMarked": FEWEST_MARKED, "mostMisfit": MOST_MISFIT, "upsideDown": UPSIDE_DOWN,
    }  # fmt: skip


def _describe_mark(view: PointSighting, image: str) -> dict[str, Any]:
    return {"image": image, "mark": view.state and {"pixel": rounded_pixel(view), "state": view.state}}


def _describe_view(view: PointSighting, image: str, powers: _Powers) -> dict[str, Any]:
    left, top, width, height = view.crop.box_px
    pixels = np.stack(np.meshgrid(np.linspace(0.0, width, 9) + left, np.linspace(0.0, height, 9) + top), axis=-1)
    xy = view.photo.rays(pixels)[..., :2]
    has_ray = np.isfinite(xy).all(axis=-1)
    middle = xy[has_ray].mean(axis=0)
    terms = np.prod((xy[has_ray] - middle)[:, None] ** np.array(powers), axis=2)
    return {
        **_describe_mark(view, image),
        "box": view.crop.box_px,
        "jpeg": base64.b64encode(view.crop.jpeg).decode(),
        "centre": view.photo.pose.centre.tolist(),
        "axes": view.photo.pose.rotation.T.tolist(),
        "middle": middle.tolist(),
        "reach": np.abs(xy[has_ray] - middle).max(axis=0).tolist(),
        "lens": np.linalg.lstsq(terms, pixels[has_ray])[0].T.tolist(),
    }
