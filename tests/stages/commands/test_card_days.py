"""Which days on a card are one flight; from places and times, without pixels."""

import numpy as np
import pytest

from epitransfer.pipeline.core.flight_days import DAY_NS
from epitransfer.stages.commands.seasons.card_photos import CardPhoto
from epitransfer.stages.commands.seasons.earlier_photos import find_earlier_flights

WEST, EAST, SITE = range(4), range(4, 8), range(8)


def fly(day, strips, *, north_m=0.0, has_places=True, camera="a", is_crosswise=False):
    """Strips that are 30 m apart, with a photo every 10 m, from 60 m."""
    photos = {}
    for strip in strips:
        for step in range(22):
            place_m = np.array([30.0 * strip, 10.0 * step])[:: -1 if is_crosswise else 1] + np.array([0.0, north_m])
            place_deg = [*(place_m / 111_000.0)] if has_places else None
            time_ns = round((20_000.5 + day) * DAY_NS) + (100 * strip + step) * 10**9
            photos[f"{day} {camera} {strip} {step}"] = CardPhoto("", "", time_ns, camera, place_deg, 60.0)
    return photos


@pytest.mark.parametrize(
    ("earlier", "later", "is_one_flight"),
    [
        pytest.param(fly(0, WEST), fly(1, EAST), True, id="finished next day"),
        pytest.param(fly(0, WEST), fly(9, EAST), True, id="finished after a week of rain"),
        pytest.param(fly(0, WEST), fly(1, range(2, 8)), True, id="with the last strips again"),
        pytest.param(fly(0, SITE), fly(1, [3]), True, id="a blurred strip again"),
        pytest.param(fly(0, SITE), fly(1, SITE, north_m=4.0), False, id="repeated next day"),
        pytest.param(fly(0, SITE), fly(7, SITE, is_crosswise=True), False, id="repeated crosswise"),
        pytest.param(fly(0, [0]), fly(1, SITE), False, id="broken off, and begun again"),
        pytest.param(fly(0, WEST), fly(1, EAST, north_m=900.0), False, id="another site"),
        pytest.param(fly(0, WEST), fly(30, EAST), False, id="the next field after a month"),
        pytest.param(fly(0, WEST, has_places=False), fly(3, EAST, has_places=False), True, id="no tags, a weekend"),
        pytest.param(fly(0, WEST, has_places=False), fly(7, EAST, has_places=False), False, id="no tags, a week"),
        pytest.param(fly(-9000, WEST), fly(0, EAST), True, id="a clock that was set in the flight"),
        pytest.param(fly(-40, SITE, camera="b"), fly(0, SITE), True, id="a second camera with a wrong date"),
    ],
)
def test_two_days(earlier, later, is_one_flight):
    assert find_earlier_flights(earlier | later) == ([] if is_one_flight else sorted(earlier))


def test_a_site_of_two_days_is_repeated_in_two_days():
    first = fly(0, WEST) | fly(1, EAST)
    assert find_earlier_flights(first | fly(7, WEST) | fly(8, EAST)) == sorted(first)
