"""Chooses the best time, position and attitude of each photo among the offers of all sources."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from statistics import median

import numpy as np

from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.ingest.georeferencing.lever_arms import PositionsOf, carry_to_camera
from epitransfer.pipeline.ingest.georeferencing.offers import HEIGHTS, Offer, Place, TimingSigmas, offer_tags
from epitransfer.pipeline.ingest.georeferencing.photo_heights import best_height_datum
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PositionAccuracy, PositionTrust
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import LoggedSigmas, pose_sigmas

# A source keeps its rank while its sigmas change by less than this factor, because each has its own constant error.
_ALIKE = 2.0
# Among equals, these factors favour a list or a solution, then corrected EXIF, then the marks and logs that tags copy.
_PROCESSED, _CORRECTED, _RECORDED = 1.3, 1.25, 1.2
# Added to positions as they were flown. So a correction beats a fixed solution, whose base may have been wrong.
_UNCORRECTED_M = 0.05
# Ranks a correction that states no accuracy above plain GNSS, and below RTK.
_UNSTATED_SIGMA_M = 1.0
_NO_HEIGHT_SIGMA_M = 1000.0
# The jitter of times bends a map, while the adjustment estimates most of a constant delay.
_JITTER_WEIGHT, _DELAY_WEIGHT = 2.0, 0.25


@dataclass(frozen=True, slots=True)
class PoseChoice:
    """A photo as it was read, all offers at its camera, and the best ones. The tags stand in for a missing one."""

    photo: PhotoRecord
    offers: Sequence[Offer]
    time: Offer
    position: Offer
    attitude: Offer


def choose_poses(
    photos: Sequence[PhotoRecord], offered: Sequence[Sequence[Offer]], positions_of: PositionsOf = "auto"
) -> list[PoseChoice]:
    """Chooses for each photo among its tags and its further offers, whose order has no effect."""
    offers = []
    for photo, further in zip(photos, offered, strict=True):
        every = [offer_tags(photo), *sorted(further, key=lambda one: (one.time_sigma_s, one.source))]
        offers.append([carry_to_camera(photo, one, every, positions_of) for one in every])
    times = [min(some, key=lambda one: one.time_sigma_s) for some in offers]
    positions = _find_best(photos, offers, _rank_position)
    datums = Counter(_find_datum(one, at) for one, at in zip(photos, positions, strict=True) if not one.image_problem)
    if len(datums.keys() - {""}) > 1:
        # A photo whose height has another datum than those of the run would lose its position.
        usual = max(datums.keys() - {""}, key=lambda datum: (datums[datum], datum))
        fitting = [
            [one for one in some if _find_datum(photo, one) == usual] or some
            for photo, some in zip(photos, offers, strict=True)
        ]
        positions = _find_best(photos, fitting, _rank_position)
    attitudes = _find_best(photos, offers, _rank_attitude)
    return list(map(PoseChoice, photos, offers, times, positions, attitudes))


def _find_datum(photo: PhotoRecord, offer: Offer) -> str:
    return best_height_datum(with_place(photo, offer.place)) if offer.place else ""


def _find_best(
    photos: Sequence[PhotoRecord], offers: Sequence[Sequence[Offer]], rank: Callable[[PhotoRecord, Offer], float]
) -> list[Offer]:
    ranked = [[(rank(photo, one), one) for one in some] for photo, some in zip(photos, offers, strict=True)]
    by_source = defaultdict(list)
    for value, offer in (pair for some in ranked for pair in some):
        by_source[offer.source].append(value)
    medians = {source: median(values) for source, values in by_source.items()}

    def steady_rank(pair: tuple[float, Offer]) -> float:
        value, offer = pair
        usual = medians[offer.source]
        return usual if usual / _ALIKE <= value <= usual * _ALIKE else value

    return [min(some, key=steady_rank)[1] for some in ranked]


def _rank_position(photo: PhotoRecord, offer: Offer) -> float:
    """The size of the error that would stay in the map, m. Poses in a local frame are given to be used."""
    if (place := offer.place) is None or (photo.position and photo.relative_m is not None and _repeats_tags(offer)):
        return math.inf
    if place.position is None:
        return 0.0
    is_corrected = place.position.trust is PositionTrust.CORRECTED_EXIF
    sigma_m = math.hypot(*receiver_sigmas_m(photo, offer))
    if all(getattr(place, name) is None for name in HEIGHTS):
        sigma_m = _NO_HEIGHT_SIGMA_M
    elif (offer.is_processed or is_corrected) and place.position_accuracy.sigma_horizontal_m is None:
        sigma_m = min(sigma_m, _UNSTATED_SIGMA_M)
    size_m = math.hypot(sigma_m, math.sqrt(3.0) * offer.lever_sigma_m, _weigh(offer.place_timing))
    if is_corrected:
        return size_m / _CORRECTED
    return size_m / _advantage(offer) + (0.0 if offer.is_processed else _UNCORRECTED_M)


def _rank_attitude(photo: PhotoRecord, offer: Offer) -> float:
    """The same in degrees. A mount that the user states comes before the tags."""
    if offer.attitude is None:
        return math.inf
    if offer.log and offer.log.local:
        return 0.0
    if offer.log and offer.log.mount_stated:
        return _weigh(offer.attitude_timing) / 360.0
    if photo.attitude and _repeats_tags(offer):
        return math.inf
    typical = pose_sigmas(photo.model, PositionAccuracy(), "", fixed_to_aircraft=offer.attitude.fixed_to_aircraft)
    sigmas_deg = offer.attitude_sigmas_deg or typical.attitude_deg
    return math.hypot(*sigmas_deg, _weigh(offer.attitude_timing)) / _advantage(offer)


def _repeats_tags(offer: Offer) -> bool:
    return bool(offer.log and offer.log.log.repeats_tags)


def _advantage(offer: Offer) -> float:
    if offer.is_processed:
        return _PROCESSED
    is_recorded = not offer.log.log.is_copy if offer.log else offer.time_sigma_s < math.inf
    return _RECORDED if is_recorded else 1.0


def _weigh(timing: TimingSigmas | None) -> float:
    return math.hypot(*(_JITTER_WEIGHT * timing.own), *(_DELAY_WEIGHT * timing.shared)) if timing else 0.0


def receiver_sigmas_m(photo: PhotoRecord, offer: Offer) -> Floats:
    """(3,) east, north and up, as stated or as typical of the drone."""
    accuracy = (offer.place or Place()).position_accuracy
    return np.array(pose_sigmas(photo.model, accuracy, ELLIPSOIDAL).position_m)


def with_place(photo: PhotoRecord, place: Place | None) -> PhotoRecord:
    """A copy of the photo at a place."""
    return replace(photo, **{name: getattr(place, name) for name in Place.__slots__}) if place else photo


def build_record(choice: PoseChoice, clock_offset_s: float = 0.0) -> PhotoRecord:
    """A copy of the photo with the chosen time and pose. The user's offset applies to the camera's clock."""
    photo, position, attitude = choice.photo, choice.position, choice.attitude
    if len(choice.offers) == 1:
        return photo
    logged = [one for one in choice.offers if one.log and one.place]
    time, time_source = choice.time.time, choice.time.time_source
    if logged and choice.time is choice.offers[0]:
        time = time and time + timedelta(seconds=clock_offset_s)
        by_camera = f", {time_source}{' as time' if logged[0].place_timing else ''}" if time else ""
        time_source = logged[0].time_source + by_camera
    delays_s = position.delay_sigmas_s or ((0.0, 0.0) if position.lever_sigma_m and not position.place_timing else ())
    drift_m = position.log.chosen.receiver.drift_m if position.log and position.log.chosen else math.nan
    return replace(
        with_place(photo, position.place),
        time=time,
        time_source=time_source,
        placed_by_log=bool(logged),
        velocity_m_s=next((one.velocity_m_s for one in (position, *choice.offers) if one.velocity_m_s), None),
        offset_sigmas=(*delays_s, position.lever_sigma_m, drift_m) if delays_s else (),
        attitude=attitude.attitude,
        attitude_sigmas_deg=attitude.attitude_sigmas_deg,
        turn_deg_s=attitude.turn_deg_s,
        timing=_add_sigmas(position, attitude),
        pose_problem=_explain_lack(choice),
        constant_attitude="" if any(one.log for one in choice.offers) else photo.constant_attitude,
    )


def _add_sigmas(position: Offer, attitude: Offer) -> LoggedSigmas | None:
    """The errors from timing, interpolation and the lever arm."""
    if not (position.place_timing or attitude.attitude_timing or position.lever_sigma_m):
        return None
    moved = position.place_timing or TimingSigmas()
    turned = attitude.attitude_timing or TimingSigmas()
    total_m = np.sqrt(moved.own**2 + moved.shared**2 + position.lever_sigma_m**2)
    columns = total_m, np.hypot(turned.own, turned.shared), moved.own, turned.own
    return LoggedSigmas(*(tuple(values.tolist()) for values in columns))


def _explain_lack(choice: PoseChoice) -> str:
    """Why the photo has no whole pose, as the source says that came nearest; or empty."""
    if choice.position.place and choice.attitude.attitude:
        return ""
    logged = [one for one in choice.offers if one.log and one.problem]
    if not logged:
        return choice.photo.pose_problem
    nearest = max(logged, key=lambda one: (not one.source, one.place is not None, one.enu_from_body is not None))
    return nearest.problem if nearest.place else f"not placed by the log: {nearest.problem}"
