"""The registration of a map to its reference in words, for the verdict and the report."""

from __future__ import annotations

from collections.abc import Iterator

from epitransfer.pipeline.core.facts import MapRegistration
from epitransfer.pipeline.quality.rounding import format_bound, format_estimate, format_metres, format_share

SHIFTS = ("east_m", "north_m", "up_m")
"""The parameters that are lengths."""
_DOME_SIGMAS = 4.0  # its sigma comes from few sectors, so chance often reaches three
# The name of each parameter, and its phrases for a positive value, a negative one, and a bound.
_WORDS = {
    "east_m": ("shift east", "{} m too far east", "{} m too far west", "within {} m east or west"),
    "north_m": ("shift north", "{} m too far north", "{} m too far south", "within {} m north or south"),
    "up_m": ("shift up", "{} m too high", "{} m too low", "within {} m in height"),
    "turn_deg": ("turn", "turned {} degrees anticlockwise", "turned {} degrees clockwise", "turned under {} degrees"),
    "tilt_deg": ("tilt", "tilted by {} degrees", "tilted by {} degrees", "level within {} degrees"),
    "scale_percent": ("scale", "{} % too large", "{} % too small", "true to scale within {} %"),
}


def describe_parameters(found: MapRegistration, *, is_brief: bool = False) -> dict[str, str]:
    """By each parameter that is determined, a phrase that follows "the map is". A brief list bounds only shifts."""
    texts = {}
    for name, (_, positive, negative, within) in _WORDS.items():
        if one := getattr(found, name):
            bound = format_bound(one.value, one.sigma)
            if bound and is_brief and name not in SHIFTS:
                continue
            phrase = positive if one.value > 0.0 else negative
            texts[name] = within.format(bound) if bound else phrase.format(format_estimate(abs(one.value), one.sigma))
    return texts


def describe_doming(found: MapRegistration) -> str | None:
    """A sentence on a dome or a bowl that is significant, and stands out of the scatter of the heights."""
    dome = found.dome_m
    if dome is None or abs(dome.value) < max(_DOME_SIGMAS * dome.sigma, found.without_datum_m or 0.0):
        return None
    form, side = ("dome", "above") if dome.value > 0.0 else ("bowl", "below")
    return (
        f"Against the reference, the map is a {form}: its middle lies {format_metres(abs(dome.value))} {side} its rim."
    )


def describe_open_ground(found: MapRegistration) -> str | None:
    """A phrase on the points on open ground, and on those under it; None unless a terrain model has found them."""
    if found.open_share is None:
        return None
    text = f"{format_share(found.open_share)} of the points lie on open ground"
    return f"{text}, and {found.n_under:,} far under the ground (gross errors)" if found.n_under else text


def describe_registration(found: MapRegistration, *, has_datum: bool = True) -> Iterator[str]:
    """Sentences on the parameters, and what remains without them."""
    if found.problem:
        yield f"The position of the map is not determined: {found.problem}."
        return
    if texts := describe_parameters(found):
        yield f"The map is {', '.join(texts.values())}."
    if missing := [words[0] for name, words in _WORDS.items() if name not in texts and (has_datum or name != "up_m")]:
        yield f"Not determined, because too few slopes and walls fit: {', '.join(missing)}."
    if found.remaining and (left_m := found.remaining.heights.sigma_m) is not None:
        what = "ground and roofs scatter" if found.open_share is None else "the open ground scatters"
        yield f"After the registration, {what} by {format_metres(left_m)}."
    if ground := describe_open_ground(found):
        yield f"{ground}."
    elif found.remaining and found.remaining.rough and (rough_m := found.remaining.rough.sigma_m) is not None:
        if found.is_steep:
            yield f"Heights on the steep ground differ by {format_metres(rough_m)}; that is no error of the shape."
        else:
            yield f"Plants and edges differ by {format_metres(rough_m)}; a laser and a camera do not see them alike."
