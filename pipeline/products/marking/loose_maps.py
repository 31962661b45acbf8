"""Surveys on a map that has no place, or one that is far off: only marked points tell where the others lie."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.orientation.placement import Similarity, fit_placement
from epitransfer.pipeline.ingest.orientation.vertical import VerticalClues
from epitransfer.pipeline.inputs.images.reading import resize_image
from epitransfer.pipeline.products.marking.candidates import look_into_photos
from epitransfer.pipeline.products.marking.ground_views import PosedPhoto

FEWEST_MARKED = 3  # Two points fit any map, so they show no mistake
MOST_MISFIT = 0.5  # Noise of the marked points over their spread; with more, a prediction says nothing
UPSIDE_DOWN = -0.5  # Cosine of the tilt; a mirrored survey fits a map that is turned over
SURVEY_SIGMA_M = 0.02  # Of a point that states none; no fit is better
PHOTO_FOLDER, PREVIEW_PX = "photos", 640
_JPEG = [cv2.IMWRITE_JPEG_QUALITY, 85]


@dataclass(frozen=True, slots=True)
class MarkPlacement:
    """Where the marked points put a map."""

    survey_from_map: Similarity
    sigmas_m: Floats  # (n, 2) how far each point may lie from its surveyed place, across and up

    def move(self, photos: Sequence[PosedPhoto]) -> list[PosedPhoto]:
        """The photos in the frame of the survey."""
        return [replace(photo, pose=self.survey_from_map.poses(photo.pose)) for photo in photos]


def fit_survey(surveyed_m: Floats, known: Mapping[int, Floats], photos: Sequence[PosedPhoto]) -> MarkPlacement | None:
    """Fits the places (3,) of `FEWEST_MARKED` or more points in a map to a survey (n, 3); None if they do not fit."""
    marked_m = surveyed_m[list(known)]
    poses = CameraPose(np.array([one.pose.rotation for one in photos]), np.array([one.pose.centre for one in photos]))
    # The map is about level already.
    clues = VerticalClues.of(poses, poses.rotation, ())
    fit = fit_placement(np.array(list(known.values())), marked_m, SURVEY_SIGMA_M, clues)
    if (
        not math.isfinite(fit.scale_sigma)
        or fit.misfit > MOST_MISFIT
        or fit.enu_from_model.rotation[2, 2] < UPSIDE_DOWN
    ):
        return None
    # Few points may show too little noise by chance, and three show none in height.
    noise_m = fit.noise_m[0] * math.sqrt((len(known) - 1.0) / (len(known) - 2.0))
    away_m = surveyed_m - marked_m.mean(axis=0)
    squares = np.sum(away_m**2, axis=1)
    growth = np.sqrt(1.0 + squares / squares[list(known)].sum())
    return MarkPlacement(fit.enu_from_model, np.outer(growth, (noise_m, max(2.0 * noise_m, fit.noise_m[2]))))


def photo_files(number: int) -> tuple[str, str]:
    """The copy of a photo beside the page, and its preview."""
    return f"{PHOTO_FOLDER}/{number}.jpg", f"{PHOTO_FOLDER}/{number}_small.jpg"


def copy_photos(photos: Sequence[PosedPhoto], folder: Path, work: Work) -> None:
    """Writes the `photo_files`. A browser would turn an original by its tags, and cannot read every format."""
    (folder / PHOTO_FOLDER).mkdir()
    requests = [[(photo, [folder / name for name in photo_files(k)])] for k, photo in enumerate(photos)]
    look_into_photos(_copy_photo, requests, work, "photos copied")


def _copy_photo(_: PosedPhoto, colours: Bytes, paths: Sequence[Path]) -> None:
    size = np.array(colours.shape[1::-1])
    width, height = np.maximum(size * min(PREVIEW_PX, size.max()) // size.max(), 1).tolist()
    for path, picture in zip(paths, (colours, resize_image(colours, (width, height))), strict=True):
        path.write_bytes(cv2.imencode(".jpg", cv2.cvtColor(picture, cv2.COLOR_RGB2BGR), _JPEG)[1].tobytes())
