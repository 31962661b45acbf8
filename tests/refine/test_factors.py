"""The factorisation in tiles and threads, against dense algebra."""

import numpy as np
import pytest
from scipy.sparse import csr_array, triu

from epitransfer.pipeline.core.workers.threads import Threads
from epitransfer.pipeline.refine import fronts
from epitransfer.pipeline.refine.nested_dissection import elimination_order
from epitransfer.pipeline.refine.sparse_cholesky import Factors, LinearSystem, ReducedCameraSystem

SIDE = 12


@pytest.fixture(autouse=True)
def small_tiles(monkeypatch):
    """So that a small grid has fronts of both kinds, and tiles of single rows."""
    monkeypatch.setattr(fronts, "LEAST_SHARED_WORK", 20_000)
    monkeypatch.setattr("epitransfer.pipeline.refine.factors.LEAST_SHARED_WORK", 20_000)
    monkeypatch.setattr(fronts, "_TILE", 7)


def make_grid(threads):
    """Vectors of three on a grid, each tied to its neighbours and to one that all share; and its dense equations."""
    rng = np.random.default_rng(0)
    number = np.arange(SIDE**2).reshape(SIDE, SIDE)
    shared = np.full((SIDE - 1) ** 2, SIDE**2)
    keys = np.column_stack([number[:-1, :-1].ravel(), number[1:, :-1].ravel(), number[1:, 1:].ravel(), shared])
    blocks = rng.normal(size=(len(keys), 4, 12))
    right = rng.normal(size=(len(keys), 4))
    every = np.arange(SIDE**2 + 1)
    system = LinearSystem(dict.fromkeys(every.tolist(), np.ones(3)), elimination_order(every, keys, SIDE**2), threads)
    system.add_rows(every[:, None], np.tile(np.eye(3), (len(every), 1, 1)), np.zeros((len(every), 3)))
    design = np.zeros((len(keys), 4, 3 * len(every)))
    for cost, own in enumerate(keys):
        design[cost][:, (3 * own[:, None] + np.arange(3)).ravel()] = blocks[cost]
    return system, keys, blocks, right, design.reshape(-1, 3 * len(every))


def solve_grid(threads):
    system, keys, blocks, right, _ = make_grid(threads)
    system.add_rows(keys, blocks, right)
    step, covariances = system.solve_with_covariances(1.0)
    values = np.concatenate([step[key] for key in sorted(step)])
    return values, *covariances.of_rows((keys, blocks)), *covariances.blocks(keys[:, :2])


def test_tiles_give_the_solution_and_the_covariances_of_dense_algebra():
    _, keys, _, right, design = make_grid(Threads())
    covariance = np.linalg.inv(design.T @ design + np.eye(design.shape[1]))
    values, variances, blocks = solve_grid(Threads(3))
    assert values == pytest.approx(covariance @ design.T @ right.ravel(), abs=1e-10)
    assert variances.ravel() == pytest.approx(np.diag(design @ covariance @ design.T), abs=1e-10)
    by_vector = covariance.reshape(SIDE**2 + 1, 3, SIDE**2 + 1, 3)
    assert blocks == pytest.approx(by_vector[keys[:, 0], :, keys[:, 1]], abs=1e-10)


@pytest.mark.parametrize("count", [2, 5])
def test_any_number_of_threads_gives_the_same_bytes(count):
    assert [one.tobytes() for one in solve_grid(Threads(count))] == [one.tobytes() for one in solve_grid(Threads())]


def test_costs_that_workers_sum_give_the_same_solution():
    system, keys, blocks, right, _ = make_grid(Threads())
    costs = [ReducedCameraSystem(rows.T @ rows, -rows.T @ values) for rows, values in zip(blocks, right, strict=True)]
    shards = [slice(first, first + 9) for first in range(0, len(keys), 9)]
    system.add_sums(system.sum_costs(keys[rows].tolist(), costs[rows]) for rows in shards)
    step = system.solve()
    assert np.concatenate([step[key] for key in sorted(step)]) == pytest.approx(solve_grid(Threads())[0], abs=1e-10)


def test_a_singular_front_stops_all_threads():
    rows = np.random.default_rng(0).normal(size=(70, 90))
    with pytest.raises(np.linalg.LinAlgError):
        Factors(csr_array(triu(rows.T @ rows)), [0, 40, 80, 90], Threads(3))
