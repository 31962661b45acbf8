"""The pieces of a mosaic, its holes, and the outline that it shares with the other products."""

import numpy as np
import pytest
import rasterio
import shapely
from rasterio import features
from scipy import ndimage

from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.rasters.coverage import SiteOutline
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.ortho.orthophoto import draw_orthophoto
from epitransfer.pipeline.products.rasters.ortho.pieces import enlarge_labels, follow_walls, merge_pieces
from epitransfer.pipeline.products.rasters.ortho.sources import MosaicSources
from tests.support.flights import copied, epitransfer
from tests.support.scenes.town_photos import LOCAL, build_town, photo, store_photo, tower_distance


def test_a_piece_stays_only_if_it_gains_more_than_it_costs():
    costs = np.array([np.zeros((40, 40)), np.ones((40, 40))], np.float32)
    # The first photo does not see a speck, a patch, and a long line.
    for at in (np.s_[3:5, 3:5], np.s_[10:20, 10:20], np.s_[30, 5:35]):
        costs[:, *at] = np.array([3.0, 0.0]).reshape(2, *[1] * costs[0][at].ndim)
    labels = merge_pieces(costs.argmin(axis=0), costs, 100.0, np.ones((40, 40), bool), 20)
    assert not labels[3:5, 3:5].any()
    assert labels[10:20, 10:20].all()
    # Another tile may see only a part of it.
    assert labels[30, 5:35].all()


def test_a_seam_beside_a_wall_moves_to_it():
    rows, columns = np.indices((40, 40))
    height = np.where(columns > 9 + 0.5 * rows, 10.0, 0.0).astype(np.float32)
    of_blocks = height[2::4, 2::4]
    labels = np.where(of_blocks > 0.0, 7, 3)
    assert not np.array_equal(enlarge_labels(labels, 4) == 7, height > 0.0)
    assert np.array_equal(follow_walls(labels, enlarge_labels(labels, 4), of_blocks, height, 1.0) == 7, height > 0.0)


def test_a_wide_place_is_a_hole_and_a_notch_at_the_rim_is_none():
    inside, is_known = np.pad(np.ones((20, 20), bool), 2), np.ones((24, 24), bool)
    is_known[8:14, 8:14] = is_known[2:5, 15:20] = False
    outline = SiteOutline(Grid(0.0, 24.0, 1.0, 24, 24), inside).with_holes(is_known)
    has_heights = outline.has_heights(outline.grid)
    assert not has_heights[9:13, 9:13].any()
    assert has_heights[2:5, 15:20].all()
    assert np.array_equal(ndimage.binary_fill_holes(has_heights), inside)


@pytest.mark.slow
def test_towers_do_not_shatter_the_mosaic(tmp_path):
    town = build_town(tmp_path, LOCAL, lambda k: store_photo(tmp_path / f"{k}.png", photo().astype(np.uint8)))
    files = tmp_path / "o.tif", None, None, Work(), tmp_path
    draw_orthophoto(town.flight, town.points, LOCAL, *files, sources_path=tmp_path / "s.npz")
    pieces = shapely.get_parts([part for _, part in MosaicSources.load(tmp_path / "s.npz").trace()])
    assert len(pieces) <= 3 * len(town.flight.images)
    for roof in (shapely.box(3.0, 3.0, 7.0, 7.0), shapely.box(23.0, 3.0, 27.0, 7.0)):
        assert shapely.contains(pieces, roof).sum() == 1


@pytest.mark.slow
def test_ground_that_no_photo_sees_is_tinted_like_the_ground_and_marked(tmp_path):
    town = build_town(tmp_path, LOCAL, lambda k: store_photo(tmp_path / f"{k}.png", photo().astype(np.uint8)))
    # From the west alone, the second tower hides 10 m of ground.
    flight, found = town.flight.subset(["0_0", "1_0"]), {}
    missing = []
    for fills in (False, True):
        paths = tmp_path / f"{fills}.tif", tmp_path / f"{fills}.sigma.tif"
        drawn = draw_orthophoto(
            flight, town.points, LOCAL, *paths, None, Work(), tmp_path, lossless=True, fill_holes=fills
        )
        missing.append(drawn.coverage.missing)
        with rasterio.open(paths[0]) as file:
            found[fills], xy = file.read(), np.column_stack(file.xy(*np.indices(file.shape).reshape(2, -1)))
    assert missing[0] == missing[1] > 0
    was_known, is_known = (found[fills][3] > 0 for fills in (False, True))
    is_new = is_known & ~was_known
    assert np.array_equal(found[True][:, was_known], found[False][:, was_known])
    assert np.array_equal(is_known, ndimage.binary_fill_holes(is_known))
    is_ground = (tower_distance(xy) > 1.0) & is_new.ravel()
    assert is_ground.sum() > 100
    # The ground has a red of 80, and roofs and walls of 200.
    assert np.median(found[True][0].ravel()[is_ground]) == pytest.approx(80.0, abs=15.0)
    with rasterio.open(paths[1]) as sigmas:
        marked_m2 = np.nansum(sigmas.read(sigmas.descriptions.index("filled") + 1)) * sigmas.res[0] ** 2
    assert marked_m2 == pytest.approx(is_new.sum() * (xy[1, 0] - xy[0, 0]) ** 2, rel=0.1)


@pytest.mark.slow
def test_all_rasters_have_one_outline(small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    outlines = []
    for stage in ("surface", "orthophoto"):
        epitransfer(stage, run, "--set", f"{stage}.fill_holes=true").check_returncode()
    for product in ("orthophoto", "surface", "terrain", "classes"):
        path = tmp_path / f"{product}.tif"
        epitransfer("export", run, "--product", product, "--to", path, "--jobs", 1).check_returncode()
        with rasterio.open(path) as file:
            mask = file.read_masks(1)
            shapes = features.shapes(mask, mask > 0, transform=file.transform)
            outlines.append(shapely.union_all([shapely.geometry.shape(one) for one, _ in shapes]))
        assert not shapely.get_num_interior_rings(shapely.get_parts(outlines[-1])).any()
    assert shapely.intersection_all(outlines).area > 0.9 * shapely.union_all(outlines).area
