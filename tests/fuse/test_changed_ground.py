"""Points of two sorties on one site."""

from types import SimpleNamespace
from unittest import mock

import numpy as np
import pyarrow as pa
import pytest

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.fuse import changed_ground

WEEK_NS = 7 * 86_400 * 10**9
START_NS = 1_717_228_800 * 10**9


def check(rise_m, later_ns=WEEK_NS):
    """`rise_m` gives the change of the ground from x and y."""
    rng = np.random.default_rng(0)
    x, y = rng.uniform(0.0, 100.0, (2, 10_000))
    is_later = np.arange(len(x)) % 2
    wall_m = 6.0 * (x > 70.0)
    z = 0.1 * y + wall_m + is_later * rise_m(x, y) + rng.normal(0.0, 0.05, len(x))
    times = pa.array(START_NS + later_ns * is_later, pa.timestamp("ns", "UTC"))
    table = pa.table({"x": x, "y": y, "z": z, "time": times, "quality": np.ones(len(x), np.uint8)})
    points = SimpleNamespace(tables=lambda: [table[:4000], table[4000:]], ground_scale=lambda: np.ones(3))
    with mock.patch.object(changed_ground, "coordinates", lambda rows: np.column_stack(rows.columns[:3])):
        changed_ground.check_sorties_agree(points, [START_NS, START_NS + later_ns], 60.0)


@pytest.mark.parametrize(
    ("height_m", "later_ns", "later"), [(2.0, WEEK_NS, "2024-06-08 08:00"), (-2.0, 600 * 10**9, "2024-06-01 08:10")]
)
def test_a_pile_that_has_changed_stops_the_run(height_m, later_ns, later):
    with pytest.raises(MissingInformationError) as error:
        check(lambda x, y: height_m * (np.hypot(x - 30.0, y - 30.0) < 12.0), later_ns)
    assert f"between the sorties of 2024-06-01 08:00 and {later}" in error.value.found


def test_a_lorry_a_wall_and_grass_do_not():
    assert check(lambda x, y: 3.0 * ((np.abs(x - 30.0) < 1.5) & (np.abs(y - 30.0) < 8.0)) + 0.15) is None


def test_the_photos_of_one_sortie_are_not_compared():
    assert check(lambda x, _: 2.0 * (x < 50.0), later_ns=60 * 10**9) is None


def test_a_small_patch_among_many_cells_that_differ_is_chance():
    def rise_m(x, y, stray_share):
        column, row = np.floor(np.array([x, y]) / 3.75).astype(int)
        is_stray = np.random.default_rng(1).random((27, 27))[column, row] < stray_share
        return 2.0 * (is_stray | ((column // 3 == 3) & (row // 3 == 3)))

    assert check(lambda x, y: rise_m(x, y, 0.05)) is None
    with pytest.raises(MissingInformationError, match="E-FUSE-02"):
        check(lambda x, y: rise_m(x, y, 0.0))
