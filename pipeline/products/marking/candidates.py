"""Searches the photos around places on the ground, and joins what several of them show into candidates."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.marking.ground_views import GroundSquare, MappedGround, PosedPhoto
from epitransfer.pipeline.products.marking.targets import Target, TargetKind, find_targets

_MOST_HALF_PX = 700  # A larger square is searched with coarser cells
_FINEST_CELL_M = 0.01  # No target for a drone needs finer ones
_TARGETS = 12  # In each picture
_MISS_PX = 2.5  # Sigma of the distance between two rays of one target
_OFF_GROUND_PX = 60.0  # How far above or below the map's points a target may lie

Request = TypeVar("Request")
Answer = TypeVar("Answer")


@dataclass(frozen=True, slots=True)
class Candidate:
    """Something on the ground that may be a target."""

    place_m: Floats  # (3,) ENU
    kind: TargetKind
    size_m: float
    score: float  # Mean of `Target.score` in the photos that show the place
    photo: PosedPhoto  # Shows it best


@dataclass(frozen=True, slots=True)
class SearchedSquare:
    """The result of a search around one place."""

    candidates: Sequence[Candidate] = ()
    area_m2: float = 0.0


def look_into_photos(
    look: Callable[[PosedPhoto, Bytes, Request], Answer],
    requests: Sequence[Sequence[tuple[PosedPhoto, Request]]],
    work: Work,
    label: str,
) -> list[list[Answer]]:
    """Answers the requests of several points, in their order. Each photo is decoded once."""
    by_frame: dict[str, tuple[PosedPhoto, list[Request]]] = {}
    for some in requests:
        for photo, request in some:
            by_frame.setdefault(photo.frame_id, (photo, []))[1].append(request)
    found = list(work.map_each(partial(_look_into_photo, look), by_frame.values(), label)) if by_frame else []
    answers = dict(zip(by_frame, map(iter, found), strict=True))
    return [[next(answers[photo.frame_id]) for photo, _ in some] for some in requests]


def _look_into_photo(
    look: Callable[[PosedPhoto, Bytes, Request], Answer], job: tuple[PosedPhoto, list[Request]]
) -> list[Answer]:
    photo, requests = job
    colours = photo.read_colour()
    return [look(photo, colours, request) for request in requests]


def search_squares(
    centres_m: Floats, half_m: float, photos: Sequence[Sequence[PosedPhoto]], ground: MappedGround, work: Work
) -> list[SearchedSquare]:
    """Searches the squares around places (n, 3) on the ground, each in its photos."""
    requests = []
    for centre, some in zip(centres_m, photos, strict=True):
        slope = ground.slope(centre)
        cells = [max(photo.pixel_m(centre), half_m / _MOST_HALF_PX, _FINEST_CELL_M) for photo in some]
        squares = [GroundSquare(centre, slope, cell, max(round(half_m / cell), 50)) for cell in cells]
        requests.append(list(zip(some, squares, strict=True)))
    searched = []
    for asked, answers in zip(requests, look_into_photos(_search, requests, work, "photos searched"), strict=True):
        # Each photo's own candidates lie where their rays meet the plane of its square.
        sightings = [
            Candidate(square.places(target.centre_px), target.kind, target.size_px * square.cell_m, target.score, photo)
            for (photo, square), (targets, _) in zip(asked, answers, strict=True)
            for target in targets
        ]
        candidates = _join(sightings, [photo for photo, _ in asked], ground) if sightings else ()
        area_m2 = max((area for _, area in answers), default=0.0)
        searched.append(SearchedSquare(sorted(candidates, key=lambda one: -one.score), area_m2))
    return searched


def _search(photo: PosedPhoto, colours: Bytes, square: GroundSquare) -> tuple[list[Target], float]:
    picture, valid = square.rectify(photo, colours)
    return find_targets(picture, valid, _TARGETS), np.count_nonzero(valid) * square.cell_m**2


def _join(sightings: list[Candidate], photos: Sequence[PosedPhoto], ground: MappedGround) -> Iterator[Candidate]:
    """Slides along the ray of the best sighting to the height at which most others meet it, and so on with the rest."""
    centres = np.array([one.photo.pose.centre for one in sightings])
    rays = np.array([one.place_m for one in sightings]) - centres
    rays /= np.linalg.norm(rays, axis=1, keepdims=True)
    scores = np.array([one.score for one in sightings])
    of_photo = np.array([[one.photo is photo for one in sightings] for photo in photos])
    steps_px = np.arange(-_OFF_GROUND_PX, _OFF_GROUND_PX + 1.0)
    while scores.any():
        k = int(np.argmax(scores))
        seed = sightings[k]
        place = ground.meet(centres[k], rays[k], seed.place_m)
        pixel_m = max(seed.photo.pixel_m(place), _FINEST_CELL_M)
        along = place + (steps_px * pixel_m / rays[k, 2])[:, None] * rays[k]
        miss = np.linalg.norm(np.cross(along[:, None] - centres, rays), axis=2) / (
            _MISS_PX * pixel_m + 0.1 * seed.size_m
        )
        support = np.max((scores * np.exp(-0.5 * miss**2))[:, None] * of_photo, axis=2).sum(axis=1)
        # Without other rays, the ground decides.
        best = int(np.argmax(support * (1.0 - 0.2 * (steps_px / _OFF_GROUND_PX) ** 2)))
        showing = sum(bool(photo.camera.contains(photo.project(along[best]))) for photo in photos)
        yield Candidate(
            along[best], seed.kind, seed.size_m, support[best] / max(showing, min(2, len(photos))), seed.photo
        )
        scores[miss[best] < 3.0] = scores[k] = 0.0
