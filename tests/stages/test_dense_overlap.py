"""The stage dense on a rendered suburb whose places are in up to 25 photos."""

import re
from dataclasses import replace
from itertools import product

import numpy as np
import pytest
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.points.geoparquet import PointDataset, coordinates
from epitransfer.pipeline.depth.depth_files import (
    depth_map_path,
    local_sigma_path,
    read_depth_map,
    read_local_sigma,
)
from epitransfer.pipeline.example.solids import Pole
from epitransfer.pipeline.products.stereo import dense_photos
from tests.support.flights import copied, epitransfer, outputs
from tests.support.scenes.suburb import CAMERA, FLYING_M, build_suburb, write_suburb

pytestmark = pytest.mark.slow
CENTRES = {str(k): np.array([*at, FLYING_M]) for k, at in enumerate(product(np.arange(-20.0, 21.0, 10.0), repeat=2))}


def succeed(*words):
    done = epitransfer(*words)
    assert done.returncode == 0, done.stderr
    return done


@pytest.fixture(scope="module")
def runs(build_once):
    def build(folder):
        inputs = write_suburb(build_suburb(0), folder, centres=CENTRES, camera=CAMERA.resize(320, 240))
        succeed("run", *inputs, "--out", folder / "sparse", "--to", "fuse")
        (folder / "summary").write_text(succeed("dense", copied(folder / "sparse", folder / "needed")).stdout)
        succeed("dense", copied(folder / "sparse", folder / "all"), "--set", "dense.maps=all")

    return build_once("dense_overlap", build)


def read_points(run):
    return np.vstack([coordinates(table) for table in PointDataset(run / "dense" / "points").tables()])


def test_part_of_the_search_gives_the_same_points(runs):
    assert 30 < int(re.search(r"(\d+) % of the pixels were searched", (runs / "summary").read_text())[1]) < 90
    needed, every = (read_points(runs / name) for name in ("needed", "all"))
    ours, theirs = ({*map(tuple, np.floor(points[:, :2]))} for points in (needed, every))
    assert len(ours & theirs) > 0.97 * len(theirs)
    site, off = build_suburb(0), []
    for points in (needed, every):
        starts = points + np.array([0.0, 0.0, 30.0])
        off.append(np.abs(site.cast(starts, np.tile([0.0, 0.0, -1.0], (len(points), 1))).distance - 30.0))
    assert np.median(off[0]) < 1.2 * np.median(off[1])
    assert np.mean(off[0] > 1.0) < 1.1 * np.mean(off[1] > 1.0)


def test_poles_on_a_lawn_get_points(tmp_path):
    suburb = build_suburb(0)
    feet = [suburb.terrain.point(at) for at in product((-7.0, 6.0), repeat=2)]
    poles = tuple(Pole(x, y, 0.45, z - 1.0, z + 12.0, suburb.solids[0].side) for x, y, z in feet)
    inputs = write_suburb(replace(suburb, solids=poles), tmp_path, centres=CENTRES, camera=CAMERA.resize(320, 240))
    succeed("run", *inputs, "--out", tmp_path / "run", "--dense", "--to", "dense")
    axes = [(x, y, z + up) for x, y, z in feet for up in range(2, 12)]
    assert np.mean(cKDTree(read_points(tmp_path / "run")).query(axes)[0] < 0.8) > 0.6


def test_drawn_depths_are_marked_and_fit_the_searched_ones(runs):
    ours, theirs = (runs / name / "dense" / "depth" for name in ("needed", "all"))
    (depth, sigma), (searched, its_sigma) = (read_depth_map(depth_map_path(maps, "12")) for maps in (ours, theirs))
    is_drawn = np.isnan(read_local_sigma(local_sigma_path(ours, "12"), depth.shape))
    assert 0.1 < is_drawn.mean() < 0.9
    assert not np.isnan(read_local_sigma(local_sigma_path(theirs, "12"), depth.shape)).any()
    both = is_drawn & np.isfinite(depth + searched)
    assert both.sum() > 0.95 * np.sum(is_drawn & np.isfinite(searched))
    assert np.median(np.abs(depth / searched - 1.0)[both]) < 0.001
    assert np.mean((np.abs(depth - searched) < 2.0 * np.hypot(sigma, its_sigma))[both]) > 0.97
    assert 0.5 < np.median((sigma / its_sigma)[both]) < 2.0


def test_a_run_that_stops_among_the_rough_places_continues_to_the_same_bytes(runs, tmp_path, monkeypatch):
    run, calls, find_rough = copied(runs / "sparse", tmp_path / "run"), [], dense_photos.find_rough

    def interrupt_once(*arguments):
        calls.append(1)
        if len(calls) == 5:
            raise KeyboardInterrupt
        return find_rough(*arguments)

    monkeypatch.setattr(dense_photos, "find_rough", interrupt_once)
    assert epitransfer("dense", run).returncode == 130
    monkeypatch.undo()
    succeed("dense", run, "--jobs", 2)
    assert outputs(run) == outputs(runs / "needed")
