"""The one balance of overlapping photos."""

import numpy as np
import pytest

from epitransfer.pipeline.inputs.radiometry.balance import LOCAL, WIDE, SeenValues, solve_balance


def strip(offsets, rng):
    """Each photo shows 30 places, and 20 of them are in the next photo too."""
    photos = np.repeat(np.arange(len(offsets)), 30)
    places = 10 * photos + np.tile(np.arange(30), len(offsets))
    ground = rng.normal(0.0, 3.0, places.max() + 1)
    values = ground[places] + offsets[photos] + rng.normal(0.0, 0.01, len(places))
    return SeenValues(photos, places, values[:, None], np.ones(len(places))), ground[places]


def test_offsets_come_back_but_for_their_mean():
    rng = np.random.default_rng(0)
    offsets = rng.normal(0.0, 1.0, 12) + np.linspace(0.0, 4.0, 12)
    found = solve_balance(strip(offsets, rng)[0], 12, WIDE).offsets[:, 0]
    assert np.ptp(found - offsets) < 0.05


def test_glare_in_one_photo_tints_no_neighbour():
    seen, ground = strip(np.zeros(9), np.random.default_rng(1))
    seen.values[4 * 30 + 5 : 4 * 30 + 12] += 2.0
    balance = solve_balance(seen, 9)
    # A plain mean of three photos would move these places by a third of the glare.
    assert np.abs(balance.offsets).max() < 0.1
    assert np.abs(balance.agreed[:, 0] - ground).max() < 0.1


def test_a_slope_that_every_photo_has_adds_up_to_no_ramp():
    seen, _ = strip(np.zeros(60), np.random.default_rng(2))
    seen.values[:, 0] += np.tile(np.linspace(-0.1, 0.1, 30), 60)
    # The exact solution rises by 4.
    assert np.ptp(solve_balance(seen, 60, LOCAL).offsets) < 0.5


@pytest.mark.parametrize("count", [0, 3])
def test_photos_without_overlap_stay_as_they_are(count):
    seen = SeenValues(np.arange(count), np.arange(count), np.ones((count, 3)), np.ones(count))
    assert not solve_balance(seen, 4).offsets.any()
