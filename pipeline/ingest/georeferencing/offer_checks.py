"""Checks the offers of the sources against each other, and shows them with the choice."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from pathlib import PurePath

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.vertical_datums import TAKEOFF, UNKNOWN
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.significance import SYSTEMATIC_SIGMAS
from epitransfer.pipeline.core.progress import format_length, pluralize
from epitransfer.pipeline.ingest.georeferencing.offers import Offer, TimingSigmas
from epitransfer.pipeline.ingest.georeferencing.photo_heights import best_height_datum
from epitransfer.pipeline.ingest.georeferencing.photo_sets import distance_m
from epitransfer.pipeline.ingest.georeferencing.pose_choice import PoseChoice, receiver_sigmas_m, with_place
from epitransfer.pipeline.inputs.readers.gnss_fixes import FIXED_BELOW_M
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PhotoPosition
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord

# Chance does not explain five sigmas in one of many photos.
_SIGMAS_OF_ONE = 5.0
_LONGEST_LEVER_ARM_M = 0.7
# No late tag is so far from its exposure at the speed of a copter.
_FAR_M = 30.0
# No receiver and no change of datum explains a larger distance between a list of positions and the tags.
_OTHER_PLACE_M = 1000.0
_Offered = list[tuple[PoseChoice, Offer]]


def check_offers(choices: Sequence[PoseChoice]) -> Iterator[str]:
    """Warns of positions that disagree, lose their fix, do not reach the camera, or change their source."""
    for source, offered in _group_by_source(choices).items():
        located = [(choice, one) for choice, one in offered if one.place and one.place.position]
        used = [(choice, one) for choice, one in located if one is choice.position]
        rivals = defaultdict[str, _Offered](list)
        for choice, one in located:
            if one is not choice.position:
                rivals[choice.position.source].append((choice, one))
        texts = [_describe_lost_fix(used), *(_compare(name, some) for name, some in sorted(rivals.items()))]
        if located and located[0][1].is_processed:
            texts += [_describe_lever_arm(located), "" if used else _describe_defeat(*located[0])]
        else:
            texts.append(_describe_lever_arm(used))
        yield from (f"{source}: {text}" for text in texts if text)
    yield from _describe_mixture([choice for choice in choices if choice.position.place])


def find_far_tags(choices: Sequence[PoseChoice]) -> list[str]:
    """The single photos that a log places far from their own tags. Many such photos have a common cause."""
    apart_m = {
        choice.photo.location: np.linalg.norm(_subtract_m(choice, choice.offers[0])[:2])
        for choice in choices
        if choice.position.log and choice.position.place_timing and choice.photo.position
    }
    far = [name for name, length_m in apart_m.items() if length_m > _FAR_M]
    return far if 2 * len(far) < len(apart_m) else []


def _group_by_source(choices: Sequence[PoseChoice]) -> dict[str, _Offered]:
    groups = defaultdict[str, _Offered](list)
    for choice in choices:
        for offer in choice.offers:
            if offer.source:
                groups[offer.source].append((choice, offer))
    return dict(sorted(groups.items()))


def _total_sigmas_m(choice: PoseChoice, offer: Offer) -> Floats:
    timing = offer.place_timing or TimingSigmas()
    return np.sqrt(
        receiver_sigmas_m(choice.photo, offer) ** 2 + timing.own**2 + timing.shared**2 + offer.lever_sigma_m**2
    )


def _subtract_m(choice: PoseChoice, offer: Offer) -> Floats:
    """(3,) an offer minus the chosen position, ENU; 0 where they have no common datum."""
    one, used = (with_place(choice.photo, each.place) for each in (offer, choice.position))
    if one.position is None or used.position is None:
        return np.zeros(3)
    here = EnuFrame(used.position.latitude_deg, used.position.longitude_deg, 0.0)
    east_m, north_m, _ = here.enu_from_geodetic(one.position.latitude_deg, one.position.longitude_deg, 0.0)
    are_lists = offer.is_processed and choice.position.is_processed
    return np.array([east_m, north_m, _subtract_heights_m(one, used, are_lists=are_lists)])


def _subtract_heights_m(one: PhotoRecord, used: PhotoRecord, *, are_lists: bool) -> float:
    """In the best datum that both have. Two lists that name none are taken to share theirs."""
    datum = best_height_datum(used)
    if datum == best_height_datum(one) != TAKEOFF and (are_lists or datum != UNKNOWN):
        return (one.ellipsoidal_m or one.absolute_m or 0.0) - (used.ellipsoidal_m or used.absolute_m or 0.0)
    if one.absolute_m is not None and used.absolute_m is not None and one.absolute_datum == used.absolute_datum != "":
        return one.absolute_m - used.absolute_m
    return 0.0 if one.relative_m is None or used.relative_m is None else one.relative_m - used.relative_m


def _compare(winner: str, offered: _Offered) -> str:
    apart_m = np.array([_subtract_m(*pair) for pair in offered])
    sigmas_m = [np.hypot(_total_sigmas_m(one, offer), _total_sigmas_m(one, one.position)) for one, offer in offered]
    sigmas = np.max(np.abs(apart_m) / np.maximum(sigmas_m, 0.01), axis=1)
    is_general = np.median(sigmas) > SYSTEMATIC_SIGMAS
    rows = np.flatnonzero(sigmas > (SYSTEMATIC_SIGMAS if is_general else _SIGMAS_OF_ONE))
    if not len(rows):
        return ""
    level_m = float(np.median(np.linalg.norm(apart_m[rows, :2], axis=1)))
    up_m = float(np.median(np.abs(apart_m[rows, 2])))
    if not is_general:
        cause = "a glitch or a false fix"
    elif np.hypot(level_m, up_m) < _LONGEST_LEVER_ARM_M:
        cause = "a lever arm (ingest.mount.lever_arm_m, ingest.positions_of), or the position of a base station"
    elif np.linalg.norm(apart_m[rows].mean(axis=0)) < level_m / 2.0:
        cause = "a wrong time, or photos with other names"
    else:
        cause = "another datum, or the position of a base station"
    return (
        f"the positions of {pluralize(len(rows), 'photo')}, such as {offered[rows[0]][0].photo.frame_id}, disagree "
        f"with those of {PurePath(winner).name}, which are used, by {format_length(level_m)} horizontally"
        f"{f' and {format_length(up_m)} vertically' if up_m else ''}. The likely cause is {cause}"
    )


def _describe_lost_fix(used: _Offered) -> str:
    sigmas_m = np.array([receiver_sigmas_m(choice.photo, offer)[0] for choice, offer in used])
    lost = np.flatnonzero(sigmas_m >= FIXED_BELOW_M)
    if not len(lost) or sigmas_m.min() > FIXED_BELOW_M / 2.0:
        return ""
    return (
        f"the RTK fix was lost for {len(lost)} of {len(used)} photos, such as {used[lost[0]][0].photo.frame_id}. "
        f"Their sigmas are up to {format_length(sigmas_m.max())}"
    )


def _describe_lever_arm(offered: _Offered) -> str:
    """Only where it limits the accuracy, or where a setting is not used."""
    for choice, offer in offered:
        matters = offer.is_processed or offer.lever_sigma_m > receiver_sigmas_m(choice.photo, offer)[0]
        if offer.lever_doubt and matters:
            return f"its positions are uncertain by {format_length(offer.lever_sigma_m)}: {offer.lever_doubt}"
    return ""


def _describe_defeat(choice: PoseChoice, offer: Offer) -> str:
    text = f"its positions are not used, because those of {PurePath(choice.position.source).name} are more accurate"
    listed = with_place(choice.photo, offer.place)
    if not best_height_datum(listed):
        return f"{text}. It has no heights: add them to that file"
    is_equal = np.allclose(_total_sigmas_m(choice, offer), _total_sigmas_m(choice, choice.position))
    if choice.position.is_processed and is_equal:
        winner = PurePath(choice.position.source).name
        return f"its positions are not used: {winner} is as accurate, and comes first by name. Give only the right one"
    is_stated = listed.position_accuracy.sigma_horizontal_m is not None
    return text if is_stated else f"{text}. It states no accuracy: add the columns sigma_horizontal_m, sigma_vertical_m"


def _describe_mixture(choices: Sequence[PoseChoice]) -> Iterator[str]:
    """Several flights have a log each. Only a source that stands in for another one counts."""
    counts = Counter(choice.position.source for choice in choices)
    beaten = {one.source for choice in choices for one in choice.offers if one.place and one is not choice.position}
    if stand_ins := [choice for choice in choices if choice.position.source in beaten]:
        sources = ", ".join(f"{count} from {PurePath(name).name}" for name, count in counts.most_common())
        lacking = min(stand_ins, key=lambda choice: counts[choice.position.source]).photo.frame_id
        yield f"the positions have several sources, which may disagree: {sources}. {lacking} lacks the best one"


def check_same_site(pairs: Sequence[tuple[PhotoPosition, PhotoPosition]], where: str) -> None:
    """Refuses listed positions at another place than the tagged ones, unless these may be wrong."""
    far = [pair for pair in pairs if distance_m(*pair) > _OTHER_PLACE_M]
    if 2 * len(far) <= len(pairs):
        return
    own, listed = (np.array([place.latitude_deg, place.longitude_deg]) for place in far[0])
    # Cameras may repeat an old fix, or write the wrong hemisphere.
    is_stale = len(far) > 1 and len({place for place, _ in far}) == 1
    if not is_stale and not np.allclose(np.abs(own), np.abs(listed), atol=0.01):
        raise InputError(
            "E-SITE-02", "the list of positions does not fit the photos", where=where,
            found=f"{len(far)} of {len(pairs)} positions are far from those in the photos, such as {listed[0]:.5f}, "
            f"{listed[1]:.5f} instead of {own[0]:.5f}, {own[1]:.5f} (latitude, longitude)",
            expected="positions within 1 km of the photos' own",
            hint="check whether x and y (or latitude and longitude) are swapped, the CRS, and that it is this flight",
        )  # fmt: skip


def tabulate_offers(choices: Sequence[PoseChoice]) -> list[str]:
    """For each source: how many of its times, positions and attitudes are used, and its median sigmas."""
    rows = [["source", "times", "positions", "attitudes", "position of", "horizontal", "vertical"]]
    for source, offered in _group_by_source(choices).items():
        row = [PurePath(source).name]
        for chosen, part in (("time", "time"), ("position", "place"), ("attitude", "attitude")):
            is_used = [getattr(choice, chosen) is one for choice, one in offered if getattr(one, part)]
            row.append(f"{sum(is_used)} of {len(is_used)}" if is_used else "-")
        if located := [(choice, one) for choice, one in offered if one.place and one.place.position]:
            east_m, north_m, up_m = np.median([_total_sigmas_m(*pair) for pair in located], axis=0)
            row += [located[0][1].subject, format_length(max(east_m, north_m)), format_length(up_m)]
        rows.append(row)
    widths = [max(len(row[k]) for row in rows if k < len(row)) for k in range(len(rows[0]))]
    lines = ["  " + "  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
    return ["offers: how many are used, and their sigmas at the camera", *lines]
