"""What each rule of the depth maps earns: on pairs and a drive with measured depths, and on rendered scenes.

The pairs are those that set the limits. The scenes Jadeplant, Pipes, Playroom, Teddy, electro and playground are kept
apart, for `benchmarks.flights.two_views`.
"""

from __future__ import annotations

import pickle
import shutil
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pyarrow as pa

from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.kitti_scans import UNITS_PER_M
from benchmarks.flights.two_views import RectifiedPair
from benchmarks.rules.suite import Evidence, Figures, Suite, Trial, run_command
from benchmarks.simulated import dense_town
from benchmarks.simulated.dense_truth import measured_rows
from benchmarks.speed import dense_overlap
from epitransfer.pipeline.core.flight import numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Bytes
from epitransfer.pipeline.core.points.geoparquet import PointDataset
from epitransfer.pipeline.depth.depth_files import read_depth_map, read_sky
from epitransfer.pipeline.depth.pair_depth import orient_pair
from epitransfer.pipeline.products.stereo.options import DenseOptions
from epitransfer.pipeline.products.stereo.pair_map import PairDepthMap, compute_pair_map
from tests.support.flights import write_small_flight
from tests.support.scenes.park import Park
from tests.support.scenes.suburb import Plant, build_suburb, list_cameras, name_inputs, write_suburb

_KITTI_PHOTOS = slice(20, 32)
_STREET_PHOTOS = slice(2, 12)
_SKY_ROWS = 60
_THING = np.s_[120:200, 100:220]


def _map_pair(pair: RectifiedPair, options: DenseOptions, folder: Path) -> PairDepthMap:
    file = folder / "oriented.pickle"
    if not file.exists():
        file.write_bytes(pickle.dumps(orient_pair(*pair.list_arguments(), 0.0, 0.0)))
    return compute_pair_map(pickle.loads(file.read_bytes()), None, options)  # noqa: S301 - our own file


def _score_pair(pair: RectifiedPair, options: DenseOptions, folder: Path) -> Figures:
    shares = pair.compare(_map_pair(pair, options, folder))
    return {name: 100.0 * share for name, share in zip(("bad %", "filled %", "in two sigma %"), shares, strict=True)}


def _measure_pair(name: str, options: DenseOptions, folder: Path) -> Figures:
    return _score_pair(RectifiedPair.read(CACHE / "pairs" / name), options, folder)


def _flatten(image: Bytes, seed: int) -> Bytes:
    """The image in grey with its edges, a tenth of its texture, and noise of one grey level."""
    grey = cv2.cvtColor(np.ascontiguousarray(image), cv2.COLOR_RGB2GRAY).astype(np.float32)
    smooth = cv2.bilateralFilter(cv2.bilateralFilter(grey, 0, 14.0, 4.0), 0, 14.0, 4.0)
    plain = smooth + 0.1 * (grey - smooth) + np.random.default_rng(seed).normal(size=grey.shape)
    return np.dstack([plain.round().clip(0, 255).astype(np.uint8)] * 3)


def _measure_plain_pair(name: str, options: DenseOptions, folder: Path) -> Figures:
    pair = RectifiedPair.read(CACHE / "pairs" / name)
    return _score_pair(replace(pair, left=_flatten(pair.left, 0), right=_flatten(pair.right, 1)), options, folder)


def _measure_generated(name: str, options: DenseOptions, folder: Path) -> Figures:
    """A wall at 37.5 m, below a clear sky or clouds. A thing at 25 m may have moved into the left photo."""
    rng, in_sky = np.random.default_rng(0), np.arange(240)[:, None] < _SKY_ROWS
    noises = (cv2.GaussianBlur(rng.normal(size=(240, 328)), (0, 0), size) for size in (1.5, 1.5, 8.0))
    wall, thing, clouds = (30.0 * noise / noise.std() for noise in noises)
    sky = 200.0 + (name == "clouds") * clouds[:, :320] / 2
    greys = [np.where(in_sky, sky, 110.0 + wall[:, shift:][:, :320]) for shift in (0, 8)]
    if name == "moving":
        greys[0][_THING] = 110.0 + thing[_THING]
    left, right = (np.dstack([rng.normal(grey).clip(0, 255).astype(np.uint8)] * 3) for grey in greys)
    pair = RectifiedPair(left, right, np.full((240, 320), 8.0), 300.0, (159.5, 119.5), 1.0)
    depth, sigma = _map_pair(pair, options, folder)
    return {
        "sky with a depth %": 100.0 * np.isfinite(depth[:_SKY_ROWS]).mean(),
        "beyond two sigma %": 100.0 * np.mean((np.abs(depth - 25.0) > 2.0 * sigma)[_THING]),
    }


def _run_dense(inputs: Sequence[str | Path], side_px: int, options: DenseOptions, folder: Path) -> tuple[Path, float]:
    """Runs the stages before `dense` once, and `dense` each time; returns the run and the CPU time of `dense`."""

    def call(*words: str | Path) -> None:
        if run_command(words, folder / "log", dense=options):
            raise SystemExit(f"{words[0]} failed; see {folder / 'log'}")

    run = folder / "run"
    dense = "dense", run, "--set", f"dense.max_image_px={side_px}"
    if not (run / "points").exists():
        call("run", *inputs, "--out", run, "--to", "fuse")
        # The first call may compile, so it is not timed.
        call(*dense)
    shutil.rmtree(run / "dense", ignore_errors=True)
    start = time.process_time()
    call(*dense)
    return run, time.process_time() - start


def _name_inputs(photos: Path, others: Path) -> tuple[str | Path, ...]:
    return "--photos", photos, "--logs", others / "poses.csv", "--camera", others / "camera.yaml"


def _measure_kitti(name: str, options: DenseOptions, folder: Path) -> Figures:
    for source, copy in (("photos", "photos"), ("reference/depth", "laser")):
        (folder / copy).mkdir(exist_ok=True)
        for file in sorted((CACHE / name / source).glob("*.png"))[_KITTI_PHOTOS]:
            shutil.copy2(file, folder / copy)
    run, cpu_s = _run_dense(_name_inputs(folder / "photos", CACHE / name), 1200, options, folder)
    truth, depth, _ = np.hstack([values for _, values in measured_rows(run, folder / "laser", UNITS_PER_M)])
    table, ratios = pa.concat_tables(PointDataset(run / "dense" / "points").tables()), []
    frames, points = np.array(table["frame_id"].to_pylist()), numpy_columns(table, ("u", "v", "depth_m"))
    for file in (folder / "laser").iterdir():
        laser_m, (u, v, depth_m) = (
            cv2.imread(str(file), cv2.IMREAD_UNCHANGED) / UNITS_PER_M,
            points[frames == file.stem].T,
        )
        rows = v.round().astype(int).clip(0, laser_m.shape[0] - 1)
        columns = u.round().astype(int).clip(0, laser_m.shape[1] - 1)
        ratios.append(laser_m[rows, columns] / depth_m)
    ratio = np.concatenate(ratios)
    return {
        "CPU s": cpu_s,
        "filled %": 100.0 * np.isfinite(depth).mean(),
        "AbsRel": np.nanmean(np.abs(depth / truth - 1.0)),
        "thousand points": table.num_rows / 1000.0,
        "points over 10 % off %": 100.0 * np.mean(np.abs(ratio[ratio > 0.0] - 1.0) > 0.1),
    }


def _measure_street(name: str, options: DenseOptions, folder: Path) -> Figures:
    """Its white walls reach the rim of the photos."""
    (folder / "photos").mkdir(exist_ok=True)
    for file in sorted((CACHE / name / "photos").iterdir())[_STREET_PHOTOS]:
        shutil.copy2(file, folder / "photos")
    run, _cpu_s = _run_dense(["--photos", folder / "photos"], 1200, options, folder)
    return {"taken for sky %": 100.0 * np.mean([read_sky(file).mean() for file in (run / "dense" / "sky").iterdir()])}


def _measure_town(_: str, options: DenseOptions, folder: Path) -> Figures:
    if not (folder / "camera.yaml").exists():
        dense_town.render(folder)
    exact = [word for setting in dense_town.EXACT for word in ("--set", setting)]
    run, _cpu_s = _run_dense((*_name_inputs(folder / "photos", folder), *exact), 800, options, folder)
    shares = {f"wrong, {kind}": row[1] for kind, row in dense_town.score_maps(run).items()}
    return {f"{name} %": 100.0 * share for name, share in (shares | dense_town.score_points(run)).items()}


def _measure_survey(_: str, options: DenseOptions, folder: Path) -> Figures:
    poses = dense_overlap.plan_survey((85, 75))
    if not (folder / "camera.yaml").exists():
        dense_town.render(folder, poses, dense_overlap.CAMERA)
    exact = [word for setting in dense_town.EXACT for word in ("--set", setting)]
    run, cpu_s = _run_dense((*_name_inputs(folder / "photos", folder), *exact), 800, options, folder)
    shares = dense_town.score_points(run, poses, dense_overlap.CAMERA)
    return {"CPU s": cpu_s} | {f"{name} %": 100.0 * share for name, share in shares.items()}


def _measure_suburb(seed: str, options: DenseOptions, folder: Path) -> Figures:
    site = build_suburb(int(seed))
    if not (folder / "camera.yaml").exists():
        write_suburb(site, folder, is_thin=True)
    run, cpu_s = _run_dense([*map(str, name_inputs(folder))], 1000, options, folder)
    table = pa.concat_tables(PointDataset(run / "dense" / "points").tables())
    xyz, cameras = numpy_columns(table, ("x", "y", "z")), list_cameras(is_thin=True)
    starts = np.array([cameras[name] for name in table["frame_id"].to_pylist()])
    hits = site.cast(starts, xyz - starts)
    is_off = np.abs(hits.distance - 1.0) * np.linalg.norm(xyz - starts, axis=1) > 2.0
    is_plant = np.array([*(isinstance(one, Plant) for one in site.solids), False])[hits.object_id] & ~is_off
    squares = np.unique(np.floor(xyz[is_plant, :2]), axis=0)
    return {"CPU s": cpu_s, "m² of plants with a point": len(squares), "points over 2 m off": is_off.sum()}


def _measure_sheds(rib_m: str, options: DenseOptions, folder: Path) -> Figures:
    """The pixels that show a shed, in the maps of a park."""
    park = replace(Park.from_seed(5), rib_m=float(rib_m))
    inputs = [] if (folder / "camera.yaml").exists() else park.write(folder)
    run, _cpu_s = _run_dense([*map(str, inputs)], 720, options, folder)
    error_m, sigma_m = park.compare_sheds(folder, run)
    return {
        "beyond three sigma %": 100.0 * np.mean(error_m > 3.0 * sigma_m),
        "within 0.5 m %": 100.0 * np.mean(error_m < 0.5),
    }


def _measure_horizon(_: str, options: DenseOptions, folder: Path) -> Figures:
    """Six photos of the example, which look ahead."""
    flight = folder / "flight"
    if not flight.exists():
        write_small_flight(flight)
    run, _cpu_s = _run_dense([flight / "workflow.toml"], 320, options, folder)
    files = sorted((run / "dense" / "depth").iterdir())
    depth = np.array([read_depth_map(file)[0] for file in files])
    truths = (np.load(flight / "truth" / "depth" / f"{file.stem}.npz")["depth_m"] for file in files)
    truth = np.array([cv2.resize(values, depth.shape[:0:-1]) for values in truths])
    ratio = (depth / truth)[truth < 80.0]
    return {
        "pixels of sky with a depth": np.sum(np.isfinite(depth) & ~np.isfinite(truth)),
        "empty or over 1 % off %": 100.0 * np.mean(~(np.abs(ratio / np.nanmedian(ratio) - 1.0) < 0.01)),
    }


_MIDDLEBURY, _ETH3D, _PLAIN = "4 pairs of Middlebury", "8 pairs of ETH3D", "3 pairs with a tenth of their texture"
_KITTI, _TOWN, _HORIZON = "12 photos of `kitti`", "rendered town", "rendered horizon"
_CLEAR, _CLOUDS, _MOVING = "generated clear sky", "generated clouds", "generated moving thing"
_SUBURB, _PLANTS = "rendered suburb", ["m² of plants with a point", "points over 2 m off"]
_AREAS = [f"delivery_area_{number}{side}" for number in (1, 2, 3) for side in "ls"]
_BAD, _OFF = ["bad %"], ["points over 10 % off %"]
_WOODS = "`brighton`, half of `weedon`"
_EDGES, _SIDES = "`art`, the town, 7 pairs", ["wrong, roof's side %", "wrong, ground's side %"]
_STREET = "10 photos of `lund`"
_SURVEY, _OVERLAP = "rendered survey of 85/75 %", "`sheffield`, 60 photos of `seneca`, rendered surveys"
_SAVED = {_SURVEY: ["CPU s", "walls with a point %", "poles with a point %"]}
_PLAIN_SHEDS, _RIBBED_SHEDS = "rendered plain sheds", "rendered ribbed sheds"
_ROOFS, _BEYOND = "other rendered roofs, 12 photos of `chia`", ["beyond three sigma %"]
_HALF = "the 12 pairs of this table"

SUITE = Suite(
    DenseOptions(),
    {
        _MIDDLEBURY: Trial(["Adirondack", "ArtL", "Motorcycle", "MotorcycleE"], _measure_pair),
        _ETH3D: Trial([*_AREAS, "forest_1s", "forest_2s"], _measure_pair),
        _PLAIN: Trial(["Adirondack", "Motorcycle", "delivery_area_2l"], _measure_plain_pair),
        _KITTI: Trial(["kitti"], _measure_kitti),
        _STREET: Trial(["lund"], _measure_street),
        _TOWN: Trial(["town"], _measure_town),
        _SURVEY: Trial(["survey"], _measure_survey),
        _SUBURB: Trial(["10"], _measure_suburb),
        _PLAIN_SHEDS: Trial(["inf"], _measure_sheds),
        _RIBBED_SHEDS: Trial(["0.7"], _measure_sheds),
        _HORIZON: Trial(["example"], _measure_horizon),
        _CLEAR: Trial(["clear"], _measure_generated),
        _CLOUDS: Trial(["clouds"], _measure_generated),
        _MOVING: Trial(["moving"], _measure_generated),
    },
    {
        "smooth_maps": Evidence(_OVERLAP, _SAVED),
        "finished_maps": Evidence(_OVERLAP, _SAVED),
        "rough_maps": Evidence(_OVERLAP, _SAVED),
        "frame_cost": Evidence(_OVERLAP, _SAVED),
        "whole_share": Evidence("the town, `chia`", {_TOWN: ["poles with a point %", "wrong, all %"]}),
        "main_plane": Evidence(f"{_HALF}, `kitti`", {_KITTI: ["AbsRel", "thousand points"], _ETH3D: _BAD}),
        "range_margin": Evidence("not recorded", {_ETH3D: _BAD}),
        "infinity_range": Evidence("not recorded", {_CLOUDS: ["sky with a depth %"]}),
        "near_surfaces": Evidence("the town, `kitti`, `chia`", {_KITTI: ["CPU s", "filled %", *_OFF]}),
        "plain_variance": Evidence(_HALF, {_PLAIN: _BAD, _ETH3D: _BAD, _MIDDLEBURY: _BAD}),
        "smooth_px": Evidence("not recorded", {_ETH3D: _BAD}),
        "inherited_support": Evidence("not recorded", {_KITTI: ["thousand points"]}),
        "walls": Evidence("the town, `chia`", {_TOWN: ["walls with a point %", "poles with a point %"]}),
        "wall_slope": Evidence("not recorded", {_KITTI: ["CPU s", "AbsRel", "filled %", *_OFF]}),
        "least_support": Evidence("not recorded", {_KITTI: _OFF}),
        "checked_sigma": Evidence("not recorded", {_KITTI: _OFF}),
        "smallest_patch": Evidence("not recorded", {_KITTI: _OFF}),
        "smallest_pair_patch": Evidence("not recorded", {_KITTI: _OFF}),
        "stray_points": Evidence("not recorded", {_TOWN: ["wrong points %"]}),
        "grazing_sine": Evidence("the town, `chia`", {_TOWN: ["poles with a point %", "wrong points %"]}),
        "foreshortening": Evidence("the town, `chia`", {_TOWN: ["walls with a point %"]}),
        "match_sigma_px": Evidence("not recorded", {_KITTI: ["AbsRel"]}),
        "guess_growth": Evidence("not recorded", {_PLAIN: ["in two sigma %"]}),
        "plain_regions": Evidence("these sheds, other rendered roofs", {_PLAIN_SHEDS: _BEYOND}),
        "unmatched_share": Evidence(_HALF, {_MOVING: ["beyond two sigma %"]}),
        "infinity_px": Evidence("the horizon", {_HORIZON: ["pixels of sky with a depth"]}),
        "sky_radius": Evidence("not recorded", {_CLEAR: ["sky with a depth %"]}),
        "sky_agreement": Evidence("`lund`, `orbit`, rendered orbits", {_STREET: ["taken for sky %"]}),
        "room_m": Evidence("not tuned", {_ETH3D: [*_BAD, "filled %"]}),
        "edge_search": Evidence(_EDGES, {_TOWN: _SIDES, _MIDDLEBURY: _BAD}),
        "far_reach_px": Evidence(_ROOFS, {_PLAIN_SHEDS: ["within 0.5 m %"]}),
        "snap_radius_px": Evidence(_EDGES, {_TOWN: _SIDES, _MIDDLEBURY: _BAD}),
        "far_px": Evidence("not recorded", {_KITTI: ["AbsRel"]}),
        "hidden_gap_px": Evidence("the town, `kitti`", {_TOWN: ["wrong, walls %"]}),
        "largest_sigma": Evidence("not recorded", {_KITTI: ["AbsRel"]}),
        "foliage": Evidence(
            _WOODS, {_SUBURB: _PLANTS, _KITTI: [*_OFF, "AbsRel"], _TOWN: ["wrong points %", "wrong, all %"]}
        ),
        "foliage_sigma": Evidence(_WOODS, {_SUBURB: _PLANTS}),
        "foliage_patch": Evidence(_WOODS, {_SUBURB: _PLANTS}),
        "rival_reach": Evidence(_ROOFS, {_RIBBED_SHEDS: _BEYOND}),
    },
)
