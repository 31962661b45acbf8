"""Marks surveyed points in the photos of a map.

1. Search around each point, as far as the map may be off.
2. Pick the candidates that have the pattern of the survey; search again where it puts the missing ones.
3. Carry each into all its photos. A mark is certain if its point is, its photo matches, and its ray meets the others.

A loose map is first moved onto the points that have marks. Until three have, people browse the photos for them.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import combinations, compress

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import EmptyResultError, InputError
from epitransfer.pipeline.core.geodesy.enu import EnuFrame, is_engineering
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.progress import format_length, pluralize
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.files import ImageNames
from epitransfer.pipeline.inputs.readers.text.control_points import ControlPoint, GcpImagePoint
from epitransfer.pipeline.inputs.readers.text.survey_points import SurveyList
from epitransfer.pipeline.products.marking.candidates import SearchedSquare, look_into_photos, search_squares
from epitransfer.pipeline.products.marking.carrying import (
    LEAST_CORRELATION,
    CloseUp,
    CloseUpRequest,
    Crop,
    cut_close_up,
    match_close_ups,
    square_around,
    stack_close_ups,
)
from epitransfer.pipeline.products.marking.ground_views import (
    GroundSquare,
    MappedGround,
    PosedPhoto,
    choose_photos,
    intersect_marks,
)
from epitransfer.pipeline.products.marking.loose_maps import FEWEST_MARKED, SURVEY_SIGMA_M, fit_survey
from epitransfer.pipeline.products.marking.pattern import MOST_SIGMAS, OffsetModel, TargetPattern, match_pattern
from epitransfer.pipeline.products.marking.survey_places import (
    ON_MAP_M,
    place_by_crs,
    place_site_grid,
    place_without_map,
)
from epitransfer.pipeline.products.marking.targets import TargetKind, centre_target, weigh_kinds

_DATUM_SIGMA_M = 1.5  # Between the datums of log and survey; the sigmas of the poses do not include it
_SEARCH_SIGMAS = 3.5
_WIDER = 2.5  # The second search, if the first finds no pattern
_SEARCHED_PHOTOS, _FEWEST_PHOTOS, _MOST_PHOTOS = 4, 4, 18  # Of each point
_MOST_POINTS = 500
MOST_RESIDUAL_PX = 3.0
_WRONG_MARK_PX = 30.0  # Marks by hand that miss each other by more show different things
_LOOSE_SIGMAS = 10.0  # Of its positions; a loose map is no further off
_PROPOSED_CORRELATION = 0.4  # With less, a proposal would only mislead
_NATURAL_SIZE_PX = 24.0  # What is matched around a given mark
_NATURAL_CORRELATION = 0.8  # It need not be flat, and has no centre that would confirm the match
_CROP_MARGIN_PX = 110
_CROP_BYTES, _BYTES_PER_PX = 33e6, 0.25  # Of all crops: as text, they make a page of 44 MB


class MarkState(StrEnum):
    """Where a mark comes from, and how far it can be trusted."""

    GIVEN = "given"
    CERTAIN = "certain"
    PROPOSED = "proposed"


@dataclass(frozen=True, slots=True)
class PointSighting:
    """A point in one photo."""

    photo: PosedPhoto
    crop: Crop
    pixel: Floats | None = None  # (2,) its mark
    state: MarkState | None = None


@dataclass(frozen=True, slots=True)
class MarkedPoint:
    """A surveyed point and its photos."""

    point: ControlPoint
    surveyed_m: Floats  # (3,) ENU, with an unknown shift
    square: GroundSquare  # Around where it was found on the map, or is expected
    views: Sequence[PointSighting]
    note: str  # What was found, or why nothing is certain


@dataclass(frozen=True, slots=True)
class MarkedSurvey:
    """The points that lie on the map."""

    survey: SurveyList  # With its CRS, and x east
    points: Sequence[MarkedPoint]
    model: OffsetModel
    shift_m: Floats | None  # (2,) the map minus the survey, east and north; None if it was not found, or has no meaning
    other_marks: Sequence[GcpImagePoint]  # Given marks that no view has
    outside: Sequence[str]  # Names of the points that do not lie on the map
    browsed: PosedMap | None = (
        None  # The map, if it is loose: a crop may then miss its point, so people need all photos
    )
    is_searched: bool = True  # False while nothing says where the points lie; the views are then the given marks


@dataclass(frozen=True, slots=True)
class PosedMap:
    """What a run knows about its site."""

    photos: Sequence[PosedPhoto]
    ground: MappedGround
    frame: EnuFrame | None  # None without a place on earth
    crs: CRS
    sigma_m: float  # Of the horizontal position of its photos, per axis
    names: ImageNames
    is_loose: bool = False  # Whether its place, size or heading may be far off; its lengths need not be metres


_Given = Mapping[str, Floats]  # The marks (2,) that the survey has for a point, by frame_id


def mark_survey(survey: SurveyList, site: PosedMap, work: Work) -> MarkedSurvey:
    """Finds the targets of surveyed points. Marks that the survey has stay, and are carried into other photos."""
    given, used = _find_given(survey, site)
    known = {k: _locate(marks, site) for k, marks in enumerate(given) if marks}
    is_site_grid, least_m = survey.crs is not None and is_engineering(survey.crs), np.zeros((len(given), 2))
    browsed = site if site.is_loose or site.frame is None else None
    if browsed or site.frame is None:
        if site.frame and not is_site_grid:
            reach_m = ON_MAP_M + _LOOSE_SIGMAS * site.sigma_m
            survey, _ = place_by_crs(survey, site.crs, site.frame, site.ground, work, reach_m)
        surveyed_m, known = place_without_map(survey), _drop_ambiguous(survey, known, given, site, work)
        if not (fit := len(known) >= FEWEST_MARKED and fit_survey(surveyed_m, known, site.photos)):
            if len(known) >= FEWEST_MARKED:
                work.warn("the marked points do not lie as surveyed; check their names, and that east is before north")
            _check_count(survey, len(given))
            return _leave_to_browse(survey, surveyed_m, given, used, site)
        moved, least_m = fit.survey_from_map.points, fit.sigmas_m
        ground, sigma_m = MappedGround(moved(site.ground.points_m)), float(np.median(least_m[:, 0]))
        site = replace(site, photos=fit.move(site.photos), ground=ground, sigma_m=sigma_m, is_loose=True)
        known = {k: moved(place) for k, place in known.items()}
    elif is_site_grid:
        survey, surveyed_m = place_site_grid(survey, known, site.photos, site.ground, work)
    else:
        survey, surveyed_m = place_by_crs(survey, site.crs, site.frame, site.ground, work)
    rows = [k for k, away in enumerate(site.ground.distance_m(surveyed_m)) if away < ON_MAP_M]
    _check_count(survey, len(rows))
    # Whatever the height datum is, most points lie on the ground.
    surveyed_m[:, 2] += np.median((site.ground.drop(surveyed_m) - surveyed_m)[rows, 2])
    search = _MarkSearch(
        site, work, [survey.points[k] for k in rows], surveyed_m[rows], [given[k] for k in rows],
        {number: known[k] for number, k in enumerate(rows) if k in known}, least_m[rows], survey.where,
    )  # fmt: skip
    pattern = search.find_pattern()
    has_shift = pattern.offsets_m and not (is_site_grid or site.is_loose)
    return MarkedSurvey(
        survey,
        search.mark_points(pattern),
        pattern.model,
        np.median(list(pattern.offsets_m.values()), axis=0)[:2] if has_shift else None,
        [mark for mark in survey.marks if mark not in used or mark.point_index not in rows],
        [survey.points[k].name for k in sorted(set(range(len(given))) - set(rows))],
        browsed,
    )


def _check_count(survey: SurveyList, count: int) -> None:
    if count > _MOST_POINTS:
        raise InputError(
            "E-MARKS-07", "too many surveyed points", where=survey.where, found=f"{count} on the map",
            expected=f"at most {_MOST_POINTS}", hint="keep only the control points and checkpoints in the table",
        )  # fmt: skip


def _leave_to_browse(
    survey: SurveyList, surveyed_m: Floats, given: Sequence[_Given], used: set[GcpImagePoint], site: PosedMap
) -> MarkedSurvey:
    """All points, with only their given marks."""
    points, nowhere = [], GroundSquare(np.zeros(3), np.zeros(2), 1.0, 0)
    for point, place, marks in zip(survey.points, surveyed_m, given, strict=True):
        photos = [one for one in site.photos if one.frame_id in marks]
        views = [PointSighting(one, Crop.whole(one), marks[one.frame_id], MarkState.GIVEN) for one in photos]
        note = pluralize(len(marks), "mark") + " given" if marks else "not searched yet"
        points.append(MarkedPoint(point, place, nowhere, views, note))
    model, others = OffsetModel(np.eye(0), np.eye(0)), [mark for mark in survey.marks if mark not in used]
    return MarkedSurvey(survey, points, model, None, others, (), site, is_searched=False)


def _find_given(survey: SurveyList, site: PosedMap) -> tuple[Sequence[_Given], set[GcpImagePoint]]:
    """The marks of each point that lie in photos of the map, and their rows."""
    photos = {photo.frame_id: photo for photo in site.photos}
    given: list[dict[str, Floats]] = [{} for _ in survey.points]
    used = set()
    for mark in survey.marks:
        frames = site.names.find_frames(mark.image, survey.where)
        pixel = np.array([mark.u_px, mark.v_px])
        photo = photos.get(frames[0]) if len(frames) == 1 else None
        is_new = photo is not None and photo.frame_id not in given[mark.point_index]
        if photo and is_new and photo.camera.contains(pixel) and np.isfinite(photo.direction(pixel)).all():
            given[mark.point_index][photo.frame_id] = pixel
            used.add(mark)
    return given, used


def _locate(marks: _Given, site: PosedMap) -> Floats:
    """The place that given marks show; one wrong mark among three or more is left out."""
    photos = [photo for photo in site.photos if photo.frame_id in marks]
    place, miss_px = _intersect(marks, photos, site)
    if miss_px > _WRONG_MARK_PX and len(photos) > 2:
        tries = (_intersect(marks, some, site) for some in combinations(photos, len(photos) - 1))
        place, _ = min(tries, key=lambda one: one[1])
    return place


def _intersect(marks: _Given, photos: Sequence[PosedPhoto], site: PosedMap) -> tuple[Floats, float]:
    """Where the marks in these photos meet, and the largest residual."""
    pixels = np.array([marks[photo.frame_id] for photo in photos])
    near = site.ground.meet(photos[0].pose.centre, photos[0].direction(pixels[0]))
    place, residuals = intersect_marks(photos, pixels, near)
    return place, float(residuals.max())


def _drop_ambiguous(
    survey: SurveyList, known: Mapping[int, Floats], given: Sequence[_Given], site: PosedMap, work: Work
) -> dict[int, Floats]:
    """The places that most marks of their point show; warns of the other marks."""
    kept = {}
    for k, place in known.items():
        marks = [(one, given[k][one.frame_id]) for one in site.photos if one.frame_id in given[k]]
        wrong = [one.frame_id for one, pixel in marks if not math.dist(one.project(place), pixel) < _WRONG_MARK_PX]
        if wrong:
            work.warn(f"the marks of {survey.points[k].name} show different places; check {', '.join(wrong)}")
        if 2 * len(wrong) < len(marks):
            kept[k] = place
    return kept


@dataclass(frozen=True, slots=True)
class _Plan:
    """How one point is marked."""

    square: GroundSquare
    photos: Sequence[PosedPhoto]  # The first is matched to the others
    given: _Given
    is_found: bool  # Whether the square shows a target or a given mark
    doubt: str  # Why this is not certainly the point
    reach_m: float  # How far from the square the crops show the ground


class _MarkSearch:
    """The search for the points that lie on the map."""

    def __init__(
        self,
        site: PosedMap,
        work: Work,
        points: Sequence[ControlPoint],
        surveyed_m: Floats,
        given: Sequence[_Given],
        known_m: Mapping[int, Floats],
        least_sigmas_m: Floats,
        where: str,
    ) -> None:
        self._site, self._work, self._points = site, work, points
        self._surveyed_m, self._given, self._known_m = surveyed_m, given, known_m
        stated = [(point.sigma_horizontal_m, point.sigma_vertical_m) for point in points]
        self._sigmas_m = np.maximum([[sigma or SURVEY_SIGMA_M for sigma in both] for both in stated], least_sigmas_m)
        self._searched = [SearchedSquare()] * len(points)
        self._weights = weigh_kinds(())
        self._shift_sigma_m = math.hypot(site.sigma_m, _DATUM_SIGMA_M)
        on_ground = site.ground.drop(surveyed_m)
        best = zip(on_ground, choose_photos(site.photos, on_ground, 1), strict=True)
        if not (sizes := [photo.pixel_m(place) for place, some in best for photo in some]):
            raise EmptyResultError(
                "E-MARKS-08", "no photo looks down on a surveyed point", where=where,
                hint="check that the survey belongs to this flight",
            )  # fmt: skip
        self._pixel_m = max(float(np.median(sizes)), 0.01)

    def find_pattern(self) -> TargetPattern:
        """Searches until the pattern is found, or cannot be."""
        sigma_m = self._shift_sigma_m
        pattern = self._match(sigma_m)
        if not pattern.is_certain:
            pattern = self._search_missing(pattern, sigma_m, _SEARCHED_PHOTOS)
        if not pattern.is_certain:
            first = list(self._searched)
            wider = self._search_missing(pattern, _WIDER * sigma_m, _SEARCHED_PHOTOS // 2)
            if not wider.is_certain:
                self._searched = first
                return pattern
            pattern, sigma_m = wider, _WIDER * sigma_m
        self._weights = weigh_kinds(self._searched[k].candidates[pattern.likely[k]].kind for k in pattern.certain)
        if self._known_m:
            sigma_m = max(sigma_m, float(np.median([math.hypot(*one[:2]) for one in pattern.offsets_m.values()])))
        return self._search_missing(pattern, sigma_m, 2 * _SEARCHED_PHOTOS, self._shift_sigma_m)

    def _search_missing(
        self, pattern: TargetPattern, sigma_m: float, photos: int, searched_sigma_m: float | None = None
    ) -> TargetPattern:
        rows = [k for k in range(len(self._points)) if k not in pattern.certain and k not in self._known_m]
        centres = self._expect(pattern)[0][rows]
        half_m = _SEARCH_SIGMAS * (searched_sigma_m or sigma_m)
        chosen = choose_photos(self._site.photos, centres, photos)
        for k, square in zip(rows, search_squares(centres, half_m, chosen, self._site.ground, self._work), strict=True):
            self._searched[k] = square
        return self._match(sigma_m)

    def _match(self, shift_sigma_m: float) -> TargetPattern:
        return match_pattern(
            self._surveyed_m, self._sigmas_m, self._searched, self._known_m, shift_sigma_m, self._pixel_m, self._weights
        )

    def _expect(self, pattern: TargetPattern) -> tuple[Floats, Floats, Floats]:
        """Where the other points put each point: on the ground (n, 3), and by its own height (n, 3) with sigmas."""
        offsets_m, sigmas_m = pattern.model.predict(pattern.offsets_m)
        return self._site.ground.drop(self._surveyed_m + offsets_m), self._surveyed_m + offsets_m, sigmas_m

    def mark_points(self, pattern: TargetPattern) -> list[MarkedPoint]:
        """Carries what was found into the photos."""
        plans = self._plan(pattern)
        most_bytes = int(_CROP_BYTES / max(sum(len(plan.photos) for plan in plans), 1))
        requests = [[(photo, _request(plan, photo, most_bytes)) for photo in plan.photos] for plan in plans]
        close_ups = look_into_photos(cut_close_up, requests, self._work, "photos marked")
        rows = zip(self._points, self._surveyed_m, plans, close_ups, strict=True)
        return [
            MarkedPoint(point, place, plan.square, *_mark(plan, some, self._weights))
            for point, place, plan, some in rows
        ]

    def _plan(self, pattern: TargetPattern) -> list[_Plan]:
        on_ground, expected, sigmas = self._expect(pattern)
        found = {k: self._searched[k].candidates[number] for k, number in pattern.likely.items()}
        known = {k: one.place_m for k, one in found.items()} | dict(self._known_m)
        places = np.array([known.get(k, place) for k, place in enumerate(on_ground)])
        plans = []
        for k, chosen in enumerate(choose_photos(self._site.photos, places, _MOST_PHOTOS)):
            off_m = places[k] - expected[k]
            is_settled = k in self._known_m or k in pattern.certain
            reach_m = 0.0 if is_settled or self._site.is_loose else math.hypot(*off_m[:2]) + 3.0 * sigmas[k, 0]
            given = [one for one in self._site.photos if one.frame_id in self._given[k]]
            first = [found[k].photo] if k in found else given
            crop_bytes = _BYTES_PER_PX * (2.0 * (reach_m / self._pixel_m + _CROP_MARGIN_PX)) ** 2
            count = max(int(_CROP_BYTES / len(places) / crop_bytes), _FEWEST_PHOTOS)
            photos = list({one.frame_id: one for one in (*first, *chosen[:count])}.values())
            pixel_m = min((photo.pixel_m(places[k]) for photo in photos), default=self._pixel_m)
            size_m = found[k].size_m if k in found else _NATURAL_SIZE_PX * pixel_m
            square = square_around(places[k], self._site.ground.slope(places[k]), abs(pixel_m), size_m)
            doubt = "" if k in self._known_m else _describe_doubt(pattern, k, off_m, sigmas[k])
            plans.append(_Plan(square, photos, self._given[k], k in known, doubt, reach_m))
        return plans


def _describe_doubt(pattern: TargetPattern, point: int, off_m: Floats, sigma_m: Floats) -> str:
    if point in pattern.certain:
        return ""
    if not pattern.is_certain:
        return "the other points do not confirm it"
    if (across_m := math.hypot(*off_m[:2])) > MOST_SIGMAS * sigma_m[0]:
        return f"it lies {format_length(across_m)} from where the other points put it"
    if abs(off_m[2]) > MOST_SIGMAS * sigma_m[2]:
        side = "higher" if off_m[2] > 0.0 else "lower"
        return f"it lies {format_length(abs(off_m[2]))} {side} than the other points put it"
    return "it may be something else"


def _request(plan: _Plan, photo: PosedPhoto, most_bytes: int) -> CloseUpRequest:
    place = plan.square.centre_m
    pixel = plan.given.get(photo.frame_id, np.nan_to_num(photo.project(place)))
    half_px = round(plan.reach_m / max(photo.pixel_m(place), 1e-3)) + max(_CROP_MARGIN_PX, plan.square.half_px)
    return CloseUpRequest(plan.square, pixel, half_px, most_bytes)


def _mark(
    plan: _Plan, close_ups: Sequence[CloseUp], weights: Mapping[TargetKind, float]
) -> tuple[list[PointSighting], str]:
    """The views of a point, and the note on it."""
    views = [PointSighting(photo, one.crop) for photo, one in zip(plan.photos, close_ups, strict=True)]
    if not plan.is_found or not views:
        return views, "no target found" if views else "no photo shows this point"
    in_picture, correlations = match_close_ups(close_ups)
    good, note, doubt = correlations > LEAST_CORRELATION, "perhaps a target", plan.doubt
    if plan.given:
        good, note = correlations > _NATURAL_CORRELATION, pluralize(len(plan.given), "mark") + " given"
    elif target := centre_target(stack_close_ups(list(compress(close_ups, good)), in_picture[good]), weights):
        in_picture, note = in_picture + target.centre_px - plan.square.half_px, f"{target.kind} target"
    else:
        doubt = doubt or "its centre is not clear"
    rows = zip(plan.photos, plan.square.places(in_picture), strict=True)
    pixels = np.array([plan.given.get(photo.frame_id, photo.project(place)) for photo, place in rows])
    is_given = np.array([photo.frame_id in plan.given for photo in plan.photos])
    inside = np.array([photo.camera.contains(pixel) for photo, pixel in zip(plan.photos, pixels, strict=True)])
    place, agree = _find_agreeing(plan, pixels, is_given | (good & inside), is_given)
    if not plan.given and agree.sum() < min(2, len(views)):
        doubt = doubt or "no second photo confirms it"
    # Along an edge, a match may slide and still meet one other ray.
    is_certain = agree & (not doubt and (not plan.given or agree.sum() > 2))
    for k, view in enumerate(views):
        is_near = math.dist(view.photo.project(place), pixels[k]) < 2.0 * MOST_RESIDUAL_PX
        if agree[k] or (inside[k] and is_near and correlations[k] > _PROPOSED_CORRELATION):
            state = MarkState.GIVEN if is_given[k] else MarkState.CERTAIN if is_certain[k] else MarkState.PROPOSED
            views[k] = replace(view, pixel=pixels[k], state=state)
    return views, f"{note}, but {doubt}" if doubt else note


def _find_agreeing(plan: _Plan, pixels: Floats, used: Bools, is_given: Bools) -> tuple[Floats, Bools]:
    """Leaves out the worst marks until all rays meet, but no given ones; returns where they meet, and which remain."""
    place, used = plan.square.centre_m, used.copy()
    while used.any():
        place, residuals = intersect_marks(list(compress(plan.photos, used)), pixels[used], plan.square.centre_m)
        if residuals.max() < MOST_RESIDUAL_PX or is_given[used].all():
            break
        used[np.flatnonzero(used)[np.argmax(np.where(is_given[used], -1.0, residuals))]] = False
    return place, used
