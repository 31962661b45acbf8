"""The registration of a map to its reference in words, for the verdict and the report."""

from __future__ import annotations

from collections.abc import Iterator

from pipeline.engine.facts import MapRegistration
from pipeline.engine.progress import format_length

_SIDES = {"east_m": ("east", "west"), "north_m": ("north", "south"), "up_m": ("high", "low")}
SHIFTS = tuple(_SIDES)
"""The parameters that are lengths."""
_NAMES = {
    "east_m": "shift east",
    "north_m": "shift north",
    "up_m": "shift up",
    "turn_deg": "turn",
    "tilt_deg": "tilt",
    "scale_percent": "scale",
}


def describe_parameters(found: MapRegistration) -> dict[str, str]:
    """By each parameter that is determined, a phrase that follows "the map is"."""
    texts = {}
    for name, (positive, negative) in _SIDES.items():
        if shift := getattr(found, name):
            side = positive if shift.value > 0.0 else negative
            too = "too" if name == "up_m" else "too far"
            texts[name] = f"{abs(shift.value):.3f} ± {shift.sigma:.3f} m {too} {side}"
    if turn := found.turn_deg:
        way = "anticlockwise" if turn.value > 0.0 else "clockwise"
        texts["turn_deg"] = f"turned {way} by {abs(turn.value):.3f} ± {turn.sigma:.3f} degrees"
    if tilt := found.tilt_deg:
        texts["tilt_deg"] = f"tilted by {tilt.value:.3f} ± {tilt.sigma:.3f} degrees"
    if scale := found.scale_percent:
        size = "large" if scale.value > 0.0 else "small"
        texts["scale_percent"] = f"{abs(scale.value):.2f} ± {scale.sigma:.2f} % too {size}"
    return texts


def describe_level_shift(found: MapRegistration) -> Iterator[str]:
    """Sentences on the shift east and north, or on the lack of it."""
    shifts = {name: getattr(found, name) for name in SHIFTS[:2]}
    texts = [
        f"{abs(one.value):.2f} ± {max(one.sigma, 0.01):.2f} m too far {_SIDES[name][one.value < 0.0]}"
        for name, one in shifts.items()
        if one
    ]
    if texts:
        yield f"The map lies {' and '.join(texts)}."
    if missing := [_SIDES[name][0] for name, one in shifts.items() if not one]:
        yield f"The reference does not determine the shift {' and '.join(missing)}."


def describe_shape(found: MapRegistration) -> Iterator[str]:
    """A sentence on turn, tilt and scale, if one is determined."""
    if texts := [text for name, text in describe_parameters(found).items() if name not in SHIFTS]:
        yield f"The map is {', '.join(texts)}."


def describe_registration(found: MapRegistration, *, has_datum: bool = True) -> Iterator[str]:
    """Sentences on the parameters, and what remains without them."""
    if found.problem:
        yield f"The position of the map is not determined: {found.problem}."
        return
    texts = describe_parameters(found)
    if shifts := [text for name, text in texts.items() if name in SHIFTS]:
        yield f"The middle of the map is {', '.join(shifts)}."
    yield from describe_shape(found)
    if missing := [label for name, label in _NAMES.items() if name not in texts and (has_datum or name != "up_m")]:
        yield f"Not determined, because too few slopes and walls fit: {', '.join(missing)}."
    if found.remaining and (left_m := found.remaining.heights.sigma_m) is not None:
        yield f"After the registration, ground and roofs scatter by {format_length(left_m)}."
    if found.remaining and found.remaining.rough and (rough_m := found.remaining.rough.sigma_m) is not None:
        yield f"Plants and edges differ by {format_length(rough_m)}; a laser and a camera do not see them alike."
