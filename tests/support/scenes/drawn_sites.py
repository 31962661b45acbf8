"""A seeded site, and a map of it whose errors are known. No photo is rendered."""

from dataclasses import dataclass
from functools import cached_property

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from scipy import ndimage
from scipy.spatial.transform import Rotation

from epitransfer.pipeline.core.flight import TURN
from epitransfer.pipeline.core.flight_label import FlightLabel
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.points.geoparquet import write_dataset
from epitransfer.schemas import DEPTHS, FRAMES, PAIRS, POSES
from tests.support.files.point_files import COMPOUND, synthetic_columns, tables_of
from tests.support.scenes.score_scenes import CAMERA, ORIGIN, UNDULATION_M

SITES = ("flat", "hills", "town", "wood", "ditch")
HALF_M, CELL_M = 120.0, 0.25
FLYING_M = 50.0
TO_MAP = CrsTransform(COMPOUND, EnuFrame(**ORIGIN), "ellipsoidal", UNDULATION_M)
_AXIS_M = np.arange(-HALF_M, HALF_M, CELL_M) + CELL_M / 2.0
_CENTRES_M = np.array([(east, north, FLYING_M) for east in (-24.0, 0.0, 24.0) for north in (-22.0, 0.0, 22.0)])
_DOWN = Rotation.from_quat([1.0, 0.0, 0.0, 0.0])
_PER_PHOTO = 700


@dataclass(frozen=True)
class Site:
    """Heights on a fine grid, by east and north."""

    kind: str
    ground_m: np.ndarray
    houses_m: np.ndarray  # above the ground
    crowns_m: np.ndarray

    @classmethod
    def draw(cls, kind, rng):
        east, north = np.meshgrid(_AXIS_M, _AXIS_M, indexing="ij")
        ground_m = rng.normal(0.0, 0.005) * east + rng.normal(0.0, 0.005) * north
        steepness = {"flat": 0.0, "ditch": 0.004, "town": 0.02, "wood": 0.04, "hills": 0.07}[kind]
        for _ in range(6):
            length_m, turn, phase = rng.uniform(8.0, 30.0), *rng.uniform(0.0, 2.0 * np.pi, 2)
            ground_m += steepness * length_m * np.sin((east * np.cos(turn) + north * np.sin(turn)) / length_m + phase)
        if kind == "ditch":
            turn = rng.uniform(0.0, np.pi)
            across_m = east * np.cos(turn) + north * np.sin(turn) - rng.uniform(-30.0, 30.0)
            ground_m -= rng.uniform(0.5, 1.2) * np.exp(-((across_m / rng.uniform(1.0, 2.5)) ** 2))
        houses_m, crowns_m = np.zeros((2, *east.shape))
        for _ in range({"town": 70, "hills": 8}.get(kind, 0)):
            middle, sides_m, turn = rng.uniform(-110.0, 110.0, 2), rng.uniform(4.0, 8.0, 2), rng.uniform(0.0, np.pi)
            at, x, y = _look_around(middle, 12.0)
            along, across = x * np.cos(turn) + y * np.sin(turn), y * np.cos(turn) - x * np.sin(turn)
            roof_m = rng.uniform(4.0, 9.0) + rng.choice([0.0, 0.6]) * (sides_m[1] - np.abs(across))
            is_inside = (np.abs(along) < sides_m[0]) & (np.abs(across) < sides_m[1])
            houses_m[at] = np.maximum(houses_m[at], is_inside * (roof_m + ground_m[at].mean() - ground_m[at]))
        for _ in range({"wood": rng.integers(300, 1400), "town": 40, "hills": 15}.get(kind, 0)):
            at, x, y = _look_around(rng.uniform(-112.0, 112.0, 2), 6.0)
            crowns_m[at] = np.maximum(crowns_m[at], rng.uniform(5.0, 13.0) - 0.45 * (x**2 + y**2))
        return cls(kind, ground_m, houses_m, np.where(crowns_m > houses_m, crowns_m, 0.0))

    @cached_property
    def top_m(self):
        return self.ground_m + np.maximum(self.houses_m, self.crowns_m)

    @property
    def has_relief(self):
        return self.kind in {"hills", "town"}

    def cast(self, centre_m, rays):
        """(n, 3) where rays (n, 3) with a depth of 1 first meet the top."""
        depth_m = np.full(len(rays), centre_m[2] - self.top_m.max())
        for step_m in (0.5, 0.02):
            rows = np.arange(len(rays))
            while len(rows):
                ahead = centre_m + (depth_m[rows, None] + step_m) * rays[rows]
                rows = rows[ahead[:, 2] > look_up(self.top_m, ahead)]
                depth_m[rows] += step_m
        return centre_m + (depth_m[:, None] + 0.01) * rays


def _look_around(middle_m, reach_m):
    """A window of the grid, and its east and north from the middle."""
    at = tuple(slice(*np.searchsorted(_AXIS_M, (one - reach_m, one + reach_m))) for one in middle_m)
    return at, *np.meshgrid(_AXIS_M[at[0]] - middle_m[0], _AXIS_M[at[1]] - middle_m[1], indexing="ij")


def look_up(layer, places, order=1):
    """(n,) its values at places (n, 2+)."""
    return ndimage.map_coordinates(layer, (places[:, :2].T - _AXIS_M[0]) / CELL_M, order=order, mode="nearest")


@dataclass(frozen=True)
class MapErrors:
    """The sigmas that a map states, or the errors that it has."""

    shift_m: np.ndarray  # (3,)
    rotation_rad: np.ndarray  # (3,)
    scale: float
    dome_m: float  # the RMS of its heights
    noise_m: float  # of a depth

    @classmethod
    def state(cls, rng, *, has_rtk):
        noise_m = rng.uniform(0.02, 0.08)
        if has_rtk:
            return cls(np.array([0.03, 0.03, 0.05]), np.full(3, 0.0004), 0.0004, 0.01, noise_m)
        return cls(np.array([1.2, 1.2, 1.8]), np.full(3, 0.003), 0.003, 0.03, noise_m)

    def draw(self, rng):
        """Errors that are as large as these sigmas say."""
        return MapErrors(
            *(rng.normal(0.0, one) for one in (self.shift_m, self.rotation_rad, self.scale, self.dome_m)), self.noise_m
        )

    def move(self, places):
        """By the similarity alone."""
        return (1.0 + self.scale) * Rotation.from_rotvec(self.rotation_rad).apply(places) + self.shift_m


@dataclass(frozen=True)
class DrawnMap:
    """Nine photos from straight above."""

    stated: MapErrors
    errors: MapErrors
    true_m: np.ndarray  # (n, 3)
    photo: np.ndarray  # (n,)
    noise_m: np.ndarray  # (n,) of its depth

    @classmethod
    def draw(cls, site, stated, errors, rng):
        pixels = rng.uniform(5.0, (CAMERA.width - 5.0, CAMERA.height - 5.0), (len(_CENTRES_M), _PER_PHOTO, 2))
        true_m = np.vstack(
            [site.cast(at, _DOWN.apply(CAMERA.rays(some))) for at, some in zip(_CENTRES_M, pixels, strict=True)]
        )
        photo = np.arange(len(true_m)) // _PER_PHOTO
        return cls(stated, errors, true_m, photo, rng.normal(0.0, errors.noise_m, len(photo)))

    @cached_property
    def dome_m(self):
        """(n,) its heights, whose mean is zero."""
        squares = np.sum(self.true_m[:, :2] ** 2, axis=1)
        return self.errors.dome_m * (squares.mean() - squares) / squares.std()

    def write(self, context):
        """The depths and the points into the folder of a context, and the poses into its tables."""
        stated, folder = self.stated, context.folder.root
        names = [f"f{number}" for number in range(len(_CENTRES_M))]
        rotation = Rotation.from_rotvec(self.errors.rotation_rad) * _DOWN
        centres_m = self.errors.move(_CENTRES_M)
        domed_m = self.errors.move(self.true_m) + np.outer(self.dome_m, (0.0, 0.0, 1.0))
        in_camera = rotation.inv().apply(domed_m - centres_m[self.photo])
        in_camera *= 1.0 + self.noise_m[:, None] / in_camera[:, 2:]

        covariance = np.diag(np.append(stated.rotation_rad, stated.shift_m) ** 2).ravel().tolist()
        attitude = dict(zip(("qx", "qy", "qz", "qw"), rotation.as_quat(), strict=True))
        first = context.tables["frames"].to_pylist()[0]
        poses = [
            {"frame_id": name, "east_m": east, "north_m": north, "up_m": up, "problem": ""} | attitude
            for name, (east, north, up) in zip(names, centres_m, strict=True)
        ]
        rest = dict.fromkeys(TURN, 0.0) | {"cov": covariance, "refined": True}
        context.tables["poses"] = POSES.from_rows(pose | rest for pose in poses)
        context.tables["frames"] = FRAMES.from_rows(first | pose for pose in poses)
        context.tables["pairs"] = PAIRS.from_rows([])
        context.ingest["scale_sigma"] = stated.scale

        shape_m = np.hypot(stated.noise_m, stated.dome_m)
        alike = {"method": "epitransfer", "kept": True, "reason": "", "src_u": 0.0, "src_v": 0.0, "parallax_deg": 20.0}
        alike |= {"sigma_own_m": shape_m, "sigma_pixel_m": stated.noise_m}
        alike["sigma_depth_m"] = np.hypot(shape_m, stated.scale * FLYING_M)
        rows = (
            alike | {"pair_id": f"{names[photo]}~x", "frame_id": names[photo], "u": u, "v": v, "depth_m": depth_m}
            for photo, (u, v), depth_m in zip(self.photo, CAMERA.project(in_camera), in_camera[:, 2], strict=True)
        )
        for file in (folder / "depths").iterdir():
            file.unlink()
        pq.write_table(DEPTHS.from_rows(rows), folder / "depths" / "part-00000.parquet")

        xyz = TO_MAP.crs_from_enu(centres_m[self.photo] + rotation.apply(in_camera))
        columns = synthetic_columns(len(xyz)) | dict(zip("xyz", xyz.T, strict=True))
        columns |= {"frame_id": pa.array(names).take(self.photo), "depth_m": in_camera[:, 2].astype(np.float32)}
        sigmas_m = {"local": stated.noise_m, "shape": shape_m} | dict(
            zip("xyz", np.hypot(stated.shift_m, shape_m), strict=True)
        )
        columns |= {f"sigma_{part}_m": np.full(len(xyz), one, np.float32) for part, one in sigmas_m.items()}
        variances = np.array([*stated.shift_m, *stated.rotation_rad, stated.scale]) ** 2
        datum = {"centre": xyz.mean(axis=0).tolist(), "covariance": np.diag(variances).tolist()}
        (folder / "points").mkdir()
        write_dataset(folder / "points", tables_of(columns), COMPOUND, label=FlightLabel("0", "flight", {}, [], datum))
