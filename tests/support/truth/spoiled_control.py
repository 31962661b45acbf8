"""Control points and references for a rendered flight, sound or with one mistake, and what a run makes of them."""

from __future__ import annotations

import json
import re
import shutil
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import laspy
import numpy as np
import rasterio
from scipy.interpolate import griddata

from epitransfer.pipeline.core.geodesy.crs import CrsTransform, parse_crs
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.example.site import COMPOUND_CRS, ORIGIN, UNDULATION_M
from tests.support.files.lidar_files import write_tile
from tests.support.flights import epitransfer, write_small_flight
from tests.support.truth.flight_truth import FlightTruth, facts
from tests.support.truth.true_points import point_errors

SPOILS = ("shift", "turn", "unit", "datum", "blunder", "fill")
# The range of each mistake, m or degrees. The log is right to about 0.5 m, so it cannot show much smaller ones.
SIZES = {"shift": (4.0, 60.0), "turn": (3.0, 180.0), "datum": (4.0, 100.0), "blunder": (1.5, 30.0)}
_FRAMES, _SURVEY_M, _MARK_PX = 16, 0.02, 0.5


@dataclass(frozen=True)
class Outcome:
    source: str
    spoil: str
    size: float
    verdict: str  # Or the code of the error
    off: float  # Error over stated error, if the verdict is good
    told: str


def write_matched_flight(folder):
    """The flight, and in `run` its matches."""
    write_small_flight(folder, _FRAMES)
    settings = "ingest.height_datum=navd88", f"ingest.geoid={UNDULATION_M}", "match.spacing_px=16"
    words = "--photos", folder / "photos", "--out", folder / "run", *(f"--set={one}" for one in settings)
    assert epitransfer("run", *words, "--to", "match", "--jobs", "1").returncode == 0


def try_control(flight, folder, seed, *, is_spoiled=True, smaller=1.0):
    """Ties the flight to a source that the seed draws. All mistakes are `smaller` by this factor."""
    rng = np.random.default_rng([seed, is_spoiled])
    source, spoil = ("points", "points", "tiles", "raster")[seed // len(SPOILS) % 4], SPOILS[seed % len(SPOILS)]
    spoil = spoil if is_spoiled else "none"
    size = float(np.exp(rng.uniform(*np.log(SIZES.get(spoil, (1.0, 1.0)))))) / smaller
    shutil.rmtree(folder, ignore_errors=True)
    run = shutil.copytree(flight / "run", folder / "run")
    if source == "points":
        xyz, marks = draw_points(flight, rng, int(rng.integers(3, 9)))
        source = f"{len(xyz)} points"
        setting = f"refine.control_points={write_list(folder / 'list.txt', _spoil(xyz, spoil, size, rng), marks)}"
    else:
        xyz = read_returns(flight)
        xyz = xyz[rng.random(len(xyz)) < 0.3] + rng.normal(0.0, (0.1, 0.1, 0.03))
        write = write_tile if source == "tiles" else write_raster
        file = write(folder / ("tile.laz" if source == "tiles" else "dsm.tif"), _spoil(xyz, spoil, size, rng))
        setting = f"refine.reference={file}"
    done = epitransfer("run", "--out", run, "--to", "fuse", "--no-strict", "--jobs", "1", f"--set={setting}")
    told = done.stdout + done.stderr
    verdict = re.search(r"error\[(\S+)\]" if done.returncode else r"Verdict: (\w+)", told)[1]
    return Outcome(source, spoil, size, verdict, _measure_error(flight, run) if verdict == "good" else 0.0, told)


def draw_points(flight, rng, count):
    """Surveyed places (n, 3) spread over the ground, and for each its marks: column, row and photo."""
    places, marks = _candidates(flight)
    chosen = [rng.integers(len(places))]
    while len(chosen) < count:
        away = np.linalg.norm(places[:, None] - places[chosen], axis=2).min(axis=1)
        chosen.append(np.argmax(away * rng.uniform(0.5, 1.0, len(away))))
    clicked = [[(*(pixel + rng.normal(0.0, _MARK_PX, 2)), name) for name, pixel in marks[i]] for i in chosen]
    return places[chosen] + rng.normal(0.0, _SURVEY_M, (count, 3)), clicked


def write_list(file, xyz, marks):
    rows = [
        f"{x:.3f} {y:.3f} {z:.3f} {u:.2f} {v:.2f} {name}.JPG p{i}"
        for i, ((x, y, z), some) in enumerate(zip(xyz, marks, strict=True))
        for u, v, name in some
    ]
    file.write_text("\n".join([COMPOUND_CRS, *rows, ""]))
    return file


def write_raster(file, xyz, cell_m=0.5):
    east, north = np.arange(*np.sort(xyz[:, 0])[[0, -1]], cell_m), np.arange(*np.sort(xyz[:, 1])[[-1, 0]], -cell_m)
    centres = tuple(np.meshgrid(east + cell_m / 2.0, north - cell_m / 2.0))
    z = griddata(xyz[:, :2], xyz[:, 2], centres, method="nearest")
    place = rasterio.Affine(cell_m, 0.0, east[0], 0.0, -cell_m, north[0])
    with rasterio.open(file, "w", "GTiff", *z.shape[::-1], 1, COMPOUND_CRS, place, "float32") as raster:
        raster.write(z, 1)
    return file


def _spoil(xyz, spoil, size, rng):
    xyz, sign, way = xyz.copy(), rng.choice((-1.0, 1.0)), np.exp(2j * np.pi * rng.random())
    # One point of a list, or the end of a surface: up to two fifths of it.
    along = ((xyz[:, :2] - xyz[:, :2].mean(axis=0)) @ (1, 1j) * way).real
    part = along >= (along.max() if len(xyz) < 100 else np.quantile(along, rng.uniform(0.6, 0.95)))
    if spoil == "shift":
        xyz[:, :2] += size * np.array([way.real, way.imag])
    elif spoil == "turn":
        middle = xyz[:, :2].mean(axis=0) @ (1, 1j)
        turned = middle + (xyz[:, :2] @ (1, 1j) - middle) * np.exp(1j * sign * np.radians(size))
        xyz[:, :2] = np.column_stack([turned.real, turned.imag])
    elif spoil == "unit":
        xyz[:, 2] *= 0.3048**sign
    elif spoil == "datum":
        xyz[:, 2] += sign * size
    elif spoil == "blunder":
        xyz[part, rng.integers(3)] += sign * size
    elif spoil == "fill" and rng.random() < 0.3:
        xyz[:, 2] = np.round(np.median(xyz[:, 2]))
    elif spoil == "fill":
        xyz[part, 2] = rng.choice((0.0, -99.0, -9999.0, 999.0))
    return xyz


def _measure_error(flight, run):
    """The 68th percentile of the errors over the stated one: the worst of three axes and of the heights in the map."""
    off_m, sigma_m = point_errors(flight, run)
    within_m = np.nanpercentile(np.abs(off_m[:, 2] - np.nanmedian(off_m[:, 2])), 68)
    of_axes = np.nanpercentile(np.abs(off_m) / sigma_m, 68, axis=0)
    return float(max(*of_axes, within_m / facts(run, "fuse")["accuracy"]["within_m"]))


@cache
def read_returns(flight):
    tiles = [laspy.read(path) for path in sorted(Path(flight).glob("lidar/*.laz"))]
    return np.concatenate([tile.xyz[~np.isin(tile.classification, (7, 18))] for tile in tiles])


@cache
def _candidates(flight):
    """True places (n, 3) that at least four photos show, and their pixels in up to five."""
    truth, rng = FlightTruth.of(flight), np.random.default_rng(0)
    lens = json.loads((truth.folder / "camera.json").read_text(encoding="utf-8"))["lens"]
    camera, places = Camera(**lens | {"distortion": tuple(lens["distortion"])}), []
    for name, pose in truth.poses.items():
        pixels = rng.uniform(0.0, (camera.width - 1, camera.height - 1), (30, 2))
        depth_m = truth.depths(name, pixels)
        places.append((pose.centres(pixels) + camera.rays(pixels) * depth_m[:, None] @ pose.rotation.T)[depth_m < 90.0])
    places = np.concatenate(places)
    marks = [[] for _ in places]
    for name, pose in truth.poses.items():
        pixels = np.zeros((len(places), 2))
        # The centre depends on the row.
        for _ in range(3):
            in_cam = (places - pose.centres(pixels)) @ pose.rotation
            pixels = np.clip(np.nan_to_num(camera.project(in_cam)), 0.0, (camera.width - 1, camera.height - 1))
        inside = np.all((pixels > 5.0) & (pixels < (camera.width - 6, camera.height - 6)), axis=1)
        for i in np.flatnonzero(inside & (np.abs(truth.depths(name, pixels) - in_cam[:, 2]) < 0.2)):
            marks[i].append((name, pixels[i]))
    rows = [i for i, some in enumerate(marks) if len(some) >= 4]
    to_map = CrsTransform(parse_crs(COMPOUND_CRS, ""), ORIGIN, geoid=UNDULATION_M)
    return to_map.crs_from_enu(places[rows]), [marks[i][:: 1 + (len(marks[i]) - 1) // 5] for i in rows]
