"""The report's heavy figures: what is painted lies where it belongs, and no figure outgrows the page."""

from __future__ import annotations

import base64
import json
import re
import shutil
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp
from pyproj import CRS, Transformer
from scipy.spatial import KDTree

from epitransfer.pipeline.core.flight import numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.points.geoparquet import PointDataset, tile_table, write_dataset
from epitransfer.pipeline.products.report import error_figures, map_figures, paper_figures
from epitransfer.pipeline.products.report.error_figures import cell_means, read_depth_errors
from epitransfer.pipeline.products.report.figures import (
    DEPTH_COLORMAP,
    DIVERGING_COLORMAP,
    SEQUENTIAL_COLORMAP,
    apply_colormap,
    plotly_array,
    plotly_colorscale,
    plotly_float32,
)
from epitransfer.pipeline.products.report.flight_figures import MOST_MAP_POINTS, plan_figures
from epitransfer.pipeline.products.report.map_figures import subsample_points
from epitransfer.pipeline.products.report.map_layers import build_map_layers
from epitransfer.pipeline.products.report.photo_figures import (
    WIDEST_PX,
    darkened_photo,
    data_uri,
    draw_dots,
    image_panel,
    shrink_photo,
)
from epitransfer.pipeline.products.report.run_data import RunData, map_frame
from epitransfer.pipeline.products.report.web_pages import list_surveyed
from epitransfer.pipeline.products.report.web_preview import build_preview
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.report_figures import axis_titles

RED = np.array([[255, 0, 0]], np.uint8)


def plan_of(run):
    return plan_figures(run)[0]


def decoded(spec: Mapping[str, str]) -> AnyArray:
    """What plotly makes of a typed array."""
    flat = np.frombuffer(base64.b64decode(spec["bdata"]), "<" + spec["dtype"])
    return flat.reshape([int(n) for n in spec["shape"].split(",")]) if "shape" in spec else flat


@pytest.fixture(scope="module")
def run(small_run: Path) -> RunData:
    """The small run."""
    folder = RunFolder(small_run)
    names = [name for stage in STAGES.values() for name in stage.outputs]
    paths = {name: folder.output_path(name) for name in names}
    records = {name: record for name in STAGES if (record := folder.stage_record(name)) is not None}
    return RunData({name: path for name, path in paths.items() if path.exists()}, records)


def without(run: RunData, *names: str) -> RunData:
    """The run without some of its tables."""
    return RunData({name: path for name, path in run.paths.items() if name not in names}, run.records)


# Typed arrays


@pytest.mark.slow
@given(
    st.sampled_from([np.float32, np.float64, np.uint8, np.int32]).flatmap(
        lambda kind: hnp.arrays(kind, hnp.array_shapes(max_dims=2, max_side=5))
    )
)
def test_typed_arrays_decode_to_their_values(values: AnyArray) -> None:
    np.testing.assert_array_equal(decoded(json.loads(json.dumps(plotly_array(values)))), values)


def test_typed_arrays_keep_gaps_and_rows_and_refuse_what_plotly_does_not_know() -> None:
    grid = np.array([[1.0, np.nan, 3.0], [4.0, 5.0, 6.0]])
    assert plotly_float32(grid)["shape"] == "2, 3"
    np.testing.assert_array_equal(decoded(plotly_float32(grid)), grid)
    np.testing.assert_array_equal(decoded(plotly_array(grid.T)), grid.T)
    with pytest.raises(KeyError):
        plotly_array(np.arange(3))


# Painting


@pytest.mark.slow
@given(
    st.integers(0, 1279), st.integers(0, 959), st.sampled_from([(1280, 960), (1600, 1200), (4000, 3000), (480, 360)])
)
def test_a_depth_is_painted_at_its_place(column_px: int, row_px: int, full: tuple[int, int]) -> None:
    u, v = min(column_px, full[0] - 1), min(row_px, full[1] - 1)
    ground = darkened_photo(None, full)
    picture = draw_dots(ground, full, np.array([[u, v]], np.float64), RED)
    rows, across = np.nonzero((picture == RED[0]).all(axis=2))
    height, width = picture.shape[:2]
    assert width == min(full[0], WIDEST_PX)
    # The middle of a dot, in the pixels of the photo, edges of pixels counted from its corner.
    inside = 4 < u * width / full[0] < width - 5 and 4 < v * height / full[1] < height - 5
    if inside:
        middle = np.array([(across.mean() + 0.5) * full[0] / width, (rows.mean() + 0.5) * full[1] / height])
        np.testing.assert_allclose(middle, [u + 0.5, v + 0.5], atol=0.51 * full[0] / width)
    at = int(np.floor((u + 0.5) * width / full[0])), int(np.floor((v + 0.5) * height / full[1]))
    near = np.hypot(across - at[0], rows - at[1])
    assert near.min() <= 1.0
    assert near.max() <= 6.0
    assert len(rows) < 60


def test_the_first_and_the_last_pixel_are_in_the_corners() -> None:
    full = (1280, 960)
    for pixel, corner in (((0, 0), (0, 0)), ((1279, 959), (479, 639)), ((0, 959), (479, 0))):
        picture = draw_dots(darkened_photo(None, full), full, np.array([pixel], np.float64), RED)
        assert tuple(picture[corner]) == (255, 0, 0)


def test_a_dot_s_centre_lies_over_rims_and_later_dots_over_earlier() -> None:
    full = (640, 480)
    colours = np.array([[255, 0, 0], [0, 255, 0]], np.uint8)
    picture = draw_dots(darkened_photo(None, full), full, np.array([[100.0, 50.0], [102.0, 50.0]]), colours)
    assert tuple(picture[50, 100]) == (255, 0, 0)
    assert tuple(picture[50, 102]) == (0, 255, 0)
    picture = draw_dots(darkened_photo(None, full), full, np.array([[100.0, 50.0], [100.0, 50.0]]), colours)
    assert tuple(picture[50, 100]) == (0, 255, 0)
    assert not (picture == colours[0]).all(axis=2).any()


def test_many_dots_are_small_dots_and_the_ground_is_a_dark_photo() -> None:
    rng = np.random.default_rng(4)
    photo = rng.integers(0, 256, (480, 640, 3)).astype(np.uint8)
    dark = darkened_photo(photo, (640, 480))
    assert dark.max() < 80
    assert np.ptp(dark, axis=2).max() == 0
    every = np.stack(np.meshgrid(np.arange(640.0), np.arange(480.0)), axis=-1).reshape(-1, 2)
    ramp = apply_colormap(every[:, 0], 0.0, 639.0, SEQUENTIAL_COLORMAP)
    picture = draw_dots(dark, (640, 480), every, ramp)
    np.testing.assert_array_equal(picture[:, 1:-1], ramp.reshape(480, 640, 3)[:, 1:-1])


def test_the_colour_bar_has_the_colours_that_are_painted() -> None:
    for scale in (SEQUENTIAL_COLORMAP, DEPTH_COLORMAP, DIVERGING_COLORMAP):
        places, colours = zip(*plotly_colorscale(scale), strict=True)
        assert (places[0], places[-1]) == (0.0, 1.0)
        values = 30.0 + 20.0 * np.array(places, np.float64)
        found = ["rgb({},{},{})".format(*colour) for colour in apply_colormap(values, 30.0, 50.0, scale)]
        assert found == list(colours)
        np.testing.assert_array_equal(apply_colormap(np.array([-9.0, 99.0]), 30.0, 50.0, scale), scale[[0, -1]])
    assert np.ptp(DIVERGING_COLORMAP[127].astype(int)) < 4
    # Light means near, and lightness never turns back.
    lightness = cv2.cvtColor(DEPTH_COLORMAP[None], cv2.COLOR_RGB2LAB)[0, :, 0].astype(int)
    assert (np.diff(lightness) <= 1).all()
    assert lightness[0] - lightness[-1] > 80


def test_a_panel_counts_pixels_of_the_photo_downwards() -> None:
    figure = image_panel("k", "t", "c", np.zeros((120, 160, 3), np.uint8), (1600, 1200), 300.0)
    layout = figure.layout
    assert axis_titles(figure) == {"xaxis": "column u (px)", "yaxis": "row v (px)"}
    assert layout["xaxis"]["range"] == [-0.5, 1599.5]
    assert layout["yaxis"]["range"] == [1199.5, -0.5]
    assert layout["yaxis"]["scaleanchor"] == "x"
    image = layout["images"][0]
    assert (image["x"], image["y"], image["sizex"], image["sizey"]) == (-0.5, -0.5, 1600, 1200)


def test_a_photo_of_twenty_megapixels_stays_small() -> None:
    rng = np.random.default_rng(1)
    photo = cv2.resize(rng.integers(0, 256, (365, 547, 3)).astype(np.uint8), (5472, 3648))
    shown = shrink_photo(np.asarray(photo, np.uint8))
    assert shown.shape == (427, 640, 3)
    assert 20_000 < len(data_uri(shown)) < 300_000


# Thinning


def cloud(folder: Path, xyz: Floats, pieces: int) -> PointDataset:
    """A dataset of points, in some tiles, x being their sigma."""
    folder.mkdir()
    tables = []
    for k, part in enumerate(np.array_split(xyz, pieces)):
        n = len(part)
        plain = {
            name: np.ones(n, np.float32) for name in ("cov_xy", "cov_xz", "cov_yz", "u", "v", "depth_m", "parallax_deg")
        }
        columns_of = {
            **plain,
            **{axis: part[:, i] for i, axis in enumerate("xyz")},
            **{
                f"sigma_{axis}_m": np.full(n, size, np.float32)
                for axis, size in zip("xyz", (2.0, 3.0, 6.0), strict=True)
            },
            **{name: np.ones(n, np.int64) for name in ("n_pairs", "n_frames")},
            "frame_id": ["f"] * n,
            "sigma_local_m": np.ones(n, np.float32),
            **{name: np.full(n, 9, np.uint8) for name in ("red", "green", "blue", "quality")},
            "time": pa.nulls(n, pa.timestamp("ns", tz="UTC")),
        }
        tables.append(tile_table(columns_of, f"t_{k}"))
    write_dataset(folder, tables, CRS.from_epsg(32617).to_3d())
    return PointDataset(folder)


def test_points_are_thinned_evenly(tmp_path: Path) -> None:
    xyz = np.random.default_rng(3).uniform(0.0, 100.0, (2_000, 3)) + np.array([7e5, 4e6, 100.0])
    cloud(tmp_path / "points", xyz, 7)
    run = RunData({"points": tmp_path / "points"}, {})
    shown = subsample_points(run, 300)
    assert 250 < len(shown.xyz) <= 300
    np.testing.assert_allclose(shown.sigma_m, 7.0)
    stored = {tuple(point) for point in xyz}
    assert all(tuple(point) in stored for point in shown.xyz)
    # Every quarter of the ground has its share.
    east, north = (shown.xyz[:, :2] > (7e5 + 50.0, 4e6 + 50.0)).T
    assert np.bincount(2 * east + north).min() > 50
    assert len(subsample_points(run, 2_000).xyz) == 2_000


# Figures of a run


def test_frames_are_on_the_map_where_their_photos_say(run: RunData) -> None:
    figure = plan_of(run)
    frames = next(trace for trace in figure.traces if trace["name"] == "photos")
    assert frames["text"] == run.poses.column("frame_id").to_pylist()
    assert axis_titles(figure)["xaxis"] == "easting (m)"
    longitude, latitude = (numpy_column(run.frames, name) for name in ("longitude_deg", "latitude_deg"))
    east, north = Transformer.from_crs("EPSG:4326", "EPSG:32617", always_xy=True).transform(longitude, latitude)
    off = np.hypot(decoded(frames["x"]) - east, decoded(frames["y"]) - north)
    # Refinement moves frames by less than what their positions are known to.
    assert off.max() < 1.0
    points = next(trace for trace in figure.traces if trace["name"] == "points")
    assert 100 < len(decoded(points["x"])) <= MOST_MAP_POINTS
    # The drone flies ahead, and looks at what it sees.
    sight = next(trace for trace in figure.traces if trace["name"] == "viewing direction")
    ends = np.column_stack([decoded(sight["x"]), decoded(sight["y"])]).reshape(-1, 3, 2)
    assert np.isnan(ends[:, 2]).all()
    middle = np.array([decoded(points["x"]).mean(), decoded(points["y"]).mean()])
    assert (np.linalg.norm(ends[:, 1] - middle, axis=1) < np.linalg.norm(ends[:, 0] - middle, axis=1)).mean() > 0.8


def test_the_orthophoto_and_the_surface_have_the_colours_and_heights_of_the_points(run: RunData) -> None:
    photo, surface, *_, overlap = build_map_layers(run)
    assert photo.picture is not None
    assert surface.values is not None
    assert overlap.values is not None
    points = subsample_points(run, 5_000)
    cells, inside = photo.grid.cell_numbers(points.xyz)
    found = photo.picture.reshape(-1, 4)[cells]
    shown = found[:, 3] > 0
    assert shown.mean() > 0.7
    # Points lie on corners, where the colour changes. It must still fit better than in a shifted picture.
    right, *shifted = (
        np.corrcoef(np.roll(photo.picture[..., 0], shift, (0, 1)).ravel()[cells[shown]], points.rgb[inside][shown, 0])[
            0, 1
        ]
        for shift in ((0, 0), (0, 4), (0, -4), (4, 0), (-4, 0))
    )
    assert right > max(0.5, 1.3 * max(shifted))
    cells, inside = surface.grid.cell_numbers(points.xyz)
    assert np.nanmedian(np.abs(surface.values.ravel()[cells] - points.xyz[inside, 2])) < 0.2
    assert 3 <= np.nanmax(overlap.values) <= run.poses.num_rows


def test_without_photos_the_map_opens_on_the_surface(run: RunData, tmp_path: Path) -> None:
    ingest = {**run.records["ingest"], "facts": {**run.records["ingest"]["facts"], "photo_root": str(tmp_path)}}
    lost = RunData({**run.paths, "images": tmp_path / "images"}, {**run.records, "ingest": ingest})
    assert build_map_layers(lost)[0].name == "shaded surface"


@pytest.mark.costly
def test_a_photo_without_depths_is_marked_as_left_out(run: RunData, tmp_path: Path) -> None:
    assert "photos left out" not in [trace["name"] for trace in plan_of(run).traces]
    name, depths = run.poses.column("frame_id")[0].as_py(), pq.read_table(run.paths["depths"])
    pq.write_table(depths.filter(~pc.match_substring(pc.field("pair_id"), name)), tmp_path / "part.parquet")
    figure = plan_of(RunData({**run.paths, "depths": tmp_path}, run.records))
    assert next(trace["text"] for trace in figure.traces if trace["name"] == "photos left out") == [name]
    marks = build_preview(RunData({**run.paths, "depths": tmp_path}, run.records), build_map_layers(run))["marks"]
    assert [one["name"].partition(":")[0] for one in marks if one["kind"] == "photo left out"] == [name]


def test_checkpoints_are_marked_as_such(run: RunData) -> None:
    refine = run.records["refine"]
    facts = {**refine["facts"], "checkpoint_places_m": {"K1": [0.0, 0.0, 0.0]}}
    marks = list_surveyed(RunData(run.paths, {**run.records, "refine": {**refine, "facts": facts}}))
    checked = {one["name"]: one["at"] for one in marks if one["kind"] == "checkpoint"}
    assert checked.keys() == {"K1", *(point.name for point in run.recorded.score.checkpoints.points)}
    assert checked["K1"] == pytest.approx(map_frame(run).from_enu(np.zeros(3))[:2])


def test_selected_pairs_are_drawn(run: RunData) -> None:
    trace = next(trace for trace in plan_of(run).traces if trace["name"] == "selected pairs")
    assert len(decoded(trace["x"])) == 3 * pc.sum(run.pairs.column("selected")).as_py()


def test_far_points_do_not_set_the_extent_of_the_plan(run):
    plan = plan_of(run)
    photos = next(trace for trace in plan.traces if trace["name"] == "photos")
    extent = max(np.ptp(decoded(photos[axis])) for axis in "xy")
    assert max(np.ptp(plan.layout[f"{axis}axis"]["range"]) for axis in "xy") < 2.0 * extent


def test_surveyed_points_are_on_the_map_where_the_scores_tell_their_place(run: RunData, tmp_path: Path) -> None:
    assert run.metrics is not None
    told = {**run.metrics, "control_points": {"by_point": {"C1": {"position_m": [0.0, 0.0, 0.0]}}}}
    (tmp_path / "metrics.json").write_text(json.dumps(told))
    figure = plan_of(RunData({**run.paths, "scores": tmp_path}, run.records))
    trace = next(trace for trace in figure.traces if trace["name"] == "control points")
    assert trace["text"] == ["C1"]
    origin = map_frame(run).from_enu(np.zeros(3))
    np.testing.assert_allclose([decoded(trace["x"])[0], decoded(trace["y"])[0]], origin[:2], atol=0.006)


def test_the_buttons_of_the_cloud_recolour_its_points(run: RunData) -> None:
    figure = map_figures.cloud_figures(run)[0]
    points, cameras = figure.traces
    n = len(decoded(points["x"]))
    # A few far points would set the extent, and the caption counts them.
    rows = PointDataset(run.paths["points"]).rows
    assert 0.99 * rows < n <= rows
    assert f"{n:,} of {rows:,}" in figure.caption
    assert points["x"]["dtype"] == "f4"
    buttons = figure.layout["updatemenus"][0]["buttons"]
    assert [button["label"] for button in buttons] == ["photo colours", "height", "sigma"]
    (change, which) = buttons[1]["args"]
    assert which == [0]
    np.testing.assert_allclose(decoded(change["marker.color"][0]), decoded(points["z"]), atol=0.006)
    assert len(buttons[0]["args"][0]["marker.color"][0]) == n
    assert (decoded(buttons[2]["args"][0]["marker.color"][0]) > 0.0).all()
    # The offset that the caption tells brings the points back.
    corner = map_frame(run).offset_m
    for value in corner[:2]:
        assert f"{value:,.0f}" in figure.caption
    stored = np.column_stack(list(pq.read_table(run.paths["points"], columns=list("xyz")).to_pydict().values()))
    found = np.column_stack([decoded(points[axis]) for axis in "xyz"]) + corner
    assert KDTree(stored).query(found)[0].max() < 0.02
    assert len(set(cameras["text"])) == run.poses.num_rows


def test_a_camera_s_pyramid_opens_towards_what_it_sees() -> None:
    # Level, to the east: right is south, down the image is down.
    turn = np.array([[0.0, 0.0, 1.0], [-1.0, 0.0, 0.0], [0.0, -1.0, 0.0]])
    placed = CameraPose(turn, np.array([1.0, 2.0, 10.0]))
    line = map_figures.camera_frustum(placed, Camera("pinhole", 400, 200, 100.0, 100.0, 199.5, 99.5), 2.0)
    assert np.isnan(line[-1]).all()
    np.testing.assert_allclose(line[0], placed.centre)
    corners = np.unique(line[1:-1][line[1:-1, 0] > 1.5], axis=0)
    np.testing.assert_allclose(corners, [[3, -2, 8], [3, -2, 12], [3, 6, 8], [3, 6, 12]], atol=1e-12)


# Pictures


def test_the_best_the_median_and_the_worst_frame_are_shown(run: RunData) -> None:
    assert run.metrics is not None
    per_frame = run.metrics["registered"]["methods"]["epitransfer"]["per_frame"]
    ranked = sorted((one for one in per_frame if one["all"]["n"]), key=lambda one: float(one["all"]["abs_rel"]))
    chosen = paper_figures.select_frames(run)
    assert list(chosen) == [ranked[place]["frame_id"] for place in (0, len(ranked) // 2, -1)]
    assert chosen[ranked[-1]["frame_id"]] == f"the largest error, AbsRel {ranked[-1]['all']['abs_rel']:.4f}"
    assert list(paper_figures.select_frames(without(run, "scores")).values()) == [""] * 3


def test_a_sheet_has_the_depths_of_every_method_above_its_errors(run: RunData) -> None:
    labels = ["EpiTransfer", "Triangulation (DLT)", "EpiTransfer, lateral view", "EpiTransfer, vertical view"]
    sheet = paper_figures.depth_sheets(run)[0]
    depths, errors = sheet.rows
    assert [panel.title.partition(":")[0] for panel in depths[1:-1]] == labels
    assert [panel.title for panel in errors[:-1]] == ["Reference", *(f"Error of {label}" for label in labels)]
    drawn = np.asarray(sheet.draw())
    assert np.array_equal(drawn[32:332, 420:820], depths[1].picture)


def test_depths_are_painted_at_their_pixels_and_nowhere_else(run: RunData) -> None:
    photo, published, *_, legend = paper_figures.depth_sheets(run)[0].rows[0]
    table = pq.read_table(run.paths["depths"])
    mine = table.filter(
        (pc.field("frame_id") == photo.title) & (pc.field("method") == "epitransfer") & pc.field("kept")
    )
    assert published.title == f"EpiTransfer: {mine.num_rows:,} depths"
    picture = published.picture.astype(int)
    assert picture.shape == photo.picture.shape == (300, 400, 3)
    at = np.round((numpy_columns(mine, ("u", "v")) + 0.5) * 400 / 480 - 0.5).astype(int)
    assert (np.ptp(picture[at[:, 1], at[:, 0]], axis=1) > 40).all()
    marked = np.zeros(picture.shape[:2], np.uint8)
    marked[at[:, 1], at[:, 0]] = 1
    far = cv2.dilate(marked, np.ones((9, 9), np.uint8)) == 0
    assert far.sum() > 1000
    assert not np.ptp(picture[far], axis=1).any()
    # A dot has the colour that the legend gives its depth.
    depth = np.asarray(numpy_column(mine, "depth_m"), np.float64)
    for colour, text in legend.legend[1:-1]:
        rows = np.argsort(np.abs(depth - float(text.removesuffix(" m"))))[:9]
        assert np.median(picture[at[rows, 1], at[rows, 0]], axis=0) == pytest.approx(colour, abs=20)


@pytest.mark.costly
def test_errors_are_coloured_by_their_sign(run: RunData, tmp_path: Path) -> None:
    for sign, strongest in ((1.0, 0), (-1.0, 2)):
        folder = _scores_with(run, tmp_path / f"{sign}", lambda r, sign=sign: r * (1.0 + 0.09 * sign))
        _, errors = paper_figures.depth_sheets(RunData({**run.paths, "scores": folder}, run.records))[0].rows
        assert errors[-1].legend[-1][1] == "+10 %"
        picture = errors[1].picture.astype(int)
        dots = picture[np.ptp(picture, axis=2) > 60]
        assert len(dots) > 500
        assert (np.argmax(dots, axis=1) == strongest).all()


def test_the_legend_of_a_masked_band_counts_the_reasons_of_its_pair(run: RunData) -> None:
    sheet = paper_figures.mask_sheets(run)[0]
    depths = pq.read_table(run.paths["depths"]).filter(pc.field("pair_id") == sheet.title.split()[-1])
    reasons = depths.filter(pc.field("method") == "epitransfer-lateral")["reason"].to_pylist()
    lateral = next(panel for panel in sheet.rows[0] if "lateral" in panel.title)
    counts = {text.partition(": ")[2]: int(text.partition(":")[0].replace(",", "")) for _, text in lateral.legend}
    assert counts["near the trifocal plane"] == reasons.count("near the trifocal plane") > 0
    assert (counts["kept"], sum(counts.values())) == (reasons.count(""), len(reasons))
    assert (lateral.picture == lateral.legend[2][0]).all(axis=2).any()


def _scores_with(run: RunData, folder: Path, depth_of: Any, name: str | None = None) -> Path:
    """The scores with depths made from the reference, of every method or of one that only they have."""
    shutil.copytree(run.paths["scores"], folder)
    table = pq.read_table(folder / "registered_pixels.parquet")
    changed = table if name is None else table.filter(pc.field("method") == "dlt")
    reference = changed.column("reference_m").to_numpy()
    index = table.schema.get_field_index
    changed = changed.set_column(index("depth_m"), table.schema.field("depth_m"), pa.array(depth_of(reference)))
    if name is not None:
        names = pa.array([name] * changed.num_rows)
        changed = pa.concat_tables([table, changed.set_column(index("method"), table.schema.field("method"), names)])
    pq.write_table(changed, folder / "registered_pixels.parquet")
    return folder


def test_a_learned_method_is_shown_from_its_scored_pixels(run: RunData, tmp_path: Path) -> None:
    folder = _scores_with(run, tmp_path / "scores", lambda r: 1.5 * r, "zoedepth")
    scored = RunData({**run.paths, "scores": folder}, run.records)
    depths, _ = paper_figures.depth_sheets(scored)[0].rows
    assert any(re.fullmatch(r"ZoeDepth: [1-9][\d,]+ depths", panel.title) for panel in depths)
    spread = error_figures.error_map_figures(scored)[0]
    zoe = next(trace for trace in spread.traces if trace["name"].startswith("ZoeDepth"))
    assert "100.0 % outside" in zoe["name"]


def test_without_scores_there_are_no_errors_and_without_photos_the_ground_is_grey(run: RunData, tmp_path: Path) -> None:
    bare = without(run, "scores", "points")
    assert error_figures.error_map_figures(bare) == []
    assert map_figures.cloud_figures(bare) == []
    figure = plan_of(bare)
    assert axis_titles(figure) == {"xaxis": "east of the origin (m)", "yaxis": "north of the origin (m)"}
    assert "points" not in [trace["name"] for trace in figure.traces]
    ingest = {**run.records["ingest"], "facts": {**run.records["ingest"]["facts"], "photo_root": "/nowhere"}}
    # In another folder there are no previews either.
    lost = replace(bare, paths={**bare.paths, "images": tmp_path / "images"}, records={**run.records, "ingest": ingest})
    ((photo, published, *_),) = paper_figures.depth_sheets(lost)[0].rows
    assert photo.picture.std() < 1.0
    assert (np.ptp(published.picture.astype(int), axis=2) > 40).any()


def test_without_depths_there_are_no_sheets(run: RunData) -> None:
    assert paper_figures.depth_sheets(without(run, "depths")) == paper_figures.mask_sheets(without(run, "depths")) == []


# Errors


def test_errors_are_those_of_the_scores_and_lie_where_the_points_are(run: RunData) -> None:
    assert run.metrics is not None
    errors = read_depth_errors(run, map_frame(run))
    assert errors[0].method == "epitransfer"
    for one in errors:
        scored = run.metrics["registered"]["methods"][one.method]["all"]
        assert len(one.percent) == scored["n"]
        assert np.abs(one.percent).mean() == pytest.approx(100.0 * scored["abs_rel"], rel=1e-6)
        assert np.abs(one.error_m).mean() == pytest.approx(scored["mae"], rel=1e-6)
    xyz = subsample_points(run, 40_000).xyz[:, :2]
    nearest = np.array([np.hypot(*(xyz - place).T).min() for place in errors[0].ground_m[::20]])
    assert np.median(nearest) < 1.0
    assert np.quantile(nearest, 0.95) < 4.0


def test_cells_have_the_mean_of_their_values() -> None:
    places = np.array([[0.5, 0.5]] * 3 + [[1.5, 0.5]] * 4 + [[0.5, 2.5]] * 2 + [[9.0, 9.0]])
    means = cell_means(places, np.arange(10.0), [np.arange(3.0), np.arange(4.0)])
    np.testing.assert_array_equal(means, [[1.0, 4.5], [np.nan, np.nan], [np.nan, np.nan]])
