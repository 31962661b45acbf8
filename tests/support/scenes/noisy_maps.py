"""A map with planted errors and stated sigmas, without photos, and each kind of reference to score it against."""

from dataclasses import dataclass, replace

import cv2
import numpy as np
import pyarrow.parquet as pq

from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.core.flight_label import FlightLabel
from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.points.geoparquet import PointDataset, write_dataset
from epitransfer.pipeline.fuse.error_parts import predict_depth_error, sample_points, summarize_errors
from epitransfer.pipeline.score.settings import ScoreConfig
from epitransfer.schemas import DEPTHS, PAIRS, POSES
from epitransfer.stages.engine.registry import STAGES
from tests.support.files.lidar_files import write_tile
from tests.support.files.point_files import COMPOUND, synthetic_columns, tables_of
from tests.support.scenes.score_scenes import CAMERA, HEIGHT_M, ORIGIN, UNDULATION_M, make_context
from tests.support.truth.spoiled_control import write_raster

NOISE_M = 0.04
SHARED_SIGMA = 0.02  # of all depths, as of an open focal length
_GNSS_M = 1.5
_CENTRE = np.array([0.0, 0.0, HEIGHT_M])
_DOWN = np.array([1.0, -1.0, -1.0])  # from the axes of the camera to ENU
_PLOT_M = 6.0


@dataclass(frozen=True)
class NoisyMap:
    """One photo from straight above."""

    count: int = 1500
    noise: float = 1.0  # in NOISE_M
    stated: float = 1.0  # the factor of all sigmas
    plants: float = 0.0  # their share of the site
    dome_m: float = 0.0  # above the corners
    depth_scale: float = 0.0
    outliers: float = 0.0  # the share of the points that are 2 m too high
    covered: float = 1.0  # the share of the photo's width that has returns
    gap_m: float = 0.0  # of the reference above the map
    shift_m: tuple = (0.0, 0.0)  # of the reference from the map: east and north
    slope: tuple = (0.0, 0.0)  # of the reference against the map, likewise
    seed: int = 0
    crowns: float = 0.0  # the share of the photo's width with trees that the reference lacks
    under: float = 0.0  # the share of the points that lie 3 m under the ground
    has_datum: bool = True  # of the tiles

    def list_true_errors(self):
        """(count, 3) of the points, if the reference is the truth."""
        _, rays, depth_m = self._draw_depths()
        return _CENTRE + rays * depth_m[:, None] - self._move(_CENTRE + rays * _cast(rays)[:, None])

    def score(self, folder, kind, **settings):
        """Runs the stage `score`; returns the facts of the whole run."""
        folder.mkdir(exist_ok=True)
        context = make_context(folder)
        context.ingest["scale_sigma"] = self.stated * SHARED_SIGMA
        covariance = np.diag([0.0, 0.0, 0.0, 1.0, 1.0, 1.0]) * (self.stated * _GNSS_M) ** 2
        nadir = {"qw": 0.0, "qx": 1.0, "qy": 0.0, "qz": 0.0, "cov": covariance.ravel().tolist()}
        context.tables["poses"] = POSES.from_rows(row | nadir for row in context.tables["poses"].to_pylist())
        context.tables["pairs"] = PAIRS.from_rows([])
        self._write_points(folder / "points", self._write_depths(folder / "depths"))
        STAGES["score"].run(ScoreConfig(**self._write_reference(folder, kind) | settings), context)
        written = PointDataset(folder / "points")
        accuracy = summarize_errors(written, sample_points(written)).to_json()
        accuracy["depth"] = predict_depth_error(folder / "depths", "epitransfer")
        facts = {"ingest": context.ingest, "fuse": {"accuracy": accuracy}, "score": context.recorded}
        return RunFacts.of(facts | {"refine": {"frames_refined": 20}, "depth": {"beside_share": 1.0}})

    def _move(self, points):
        shift_m = np.array([*self.shift_m, self.gap_m])
        return points + shift_m + np.outer(points[:, :2] @ self.slope, (0.0, 0.0, 1.0))

    def _draw_depths(self):
        rng = np.random.default_rng(2 * self.seed)
        pixels = rng.uniform(0.0, (CAMERA.width, CAMERA.height), (self.count, 2))
        rays = CAMERA.rays(pixels) * _DOWN
        radius = np.hypot(*rays.T[:2])
        depth_m = _cast(rays) * (1.0 + self.depth_scale) + self.dome_m * (radius / radius.max()) ** 2
        depth_m += rng.normal(0.0, self.noise * NOISE_M, self.count)
        depth_m[: round(self.outliers * self.count)] -= 2.0
        u, v = pixels.T
        depth_m -= (u < self.crowns * CAMERA.width) * (6.0 + 2.0 * np.sin(u / 9.0) * np.sin(v / 11.0))
        is_under = np.arange(self.count) >= self.count * (1.0 - self.under)
        depth_m[is_under] = _cast(rays[is_under]) + 3.0
        return pixels, rays, depth_m

    def _write_depths(self, folder):
        pixels, rays, depth_m = self._draw_depths()
        alike = {"pair_id": "f0~f1", "frame_id": "f0", "method": "epitransfer", "kept": True, "reason": ""}
        alike |= {"src_u": 0.0, "src_v": 0.0, "parallax_deg": 9.0}
        alike |= dict.fromkeys(["sigma_own_m", "sigma_pixel_m"], self.stated * NOISE_M)
        alike["sigma_depth_m"] = self.stated * np.hypot(NOISE_M, SHARED_SIGMA * HEIGHT_M)
        rows = [alike | {"u": u, "v": v, "depth_m": depth} for (u, v), depth in zip(pixels, depth_m, strict=True)]
        for file in folder.iterdir():
            file.unlink()
        pq.write_table(DEPTHS.from_rows(rows), folder / "part-00000.parquet")
        return _CENTRE + rays * depth_m[:, None]

    def _write_points(self, folder, points):
        xyz = _to_grid(points)
        columns = (
            synthetic_columns(self.count)
            | dict(zip("xyz", xyz.T, strict=True))
            | {"frame_id": np.full(self.count, "f0")}
        )
        for part, sigma_m in {"local": NOISE_M, "shape": NOISE_M, "x": _GNSS_M, "y": _GNSS_M, "z": _GNSS_M}.items():
            columns[f"sigma_{part}_m"] = np.full(self.count, self.stated * sigma_m, np.float32)
        sigmas = self.stated * np.repeat([_GNSS_M, 0.0005], [3, 4])
        datum = {"centre": xyz.mean(axis=0).tolist(), "covariance": np.diag(sigmas**2).tolist()}
        folder.mkdir()
        write_dataset(folder, tables_of(columns), COMPOUND, label=FlightLabel("0", "flight", {}, [], datum))

    def _write_reference(self, folder, kind):
        """Returns the settings that name it."""
        rng = np.random.default_rng(2 * self.seed + 1)
        if kind == "depth images":
            v, u = np.mgrid[0 : CAMERA.height : 3, 0 : CAMERA.width : 3].reshape(2, -1)
            rays = CAMERA.rays(np.column_stack([u, v]).astype(float)) * _DOWN
            depth_m = _cast(rays)
            image = np.zeros((CAMERA.height, CAMERA.width), np.uint16)
            image[v, u] = np.rint(1000.0 * (depth_m + self._draw_noise(rays[:, :2] * depth_m[:, None], rng)))
            cv2.imwrite(str(folder / "f0.png"), image)
            return {"depth_images": str(folder / "*.png"), "depth_units_per_m": 1000.0}
        xy = rng.uniform((-19.0, -15.0), (19.0, 15.0), (12_000, 2))
        xy = xy[xy[:, 0] <= np.quantile(xy[:, 0], self.covered)]
        returns = self._move(np.column_stack([xy, _ground(xy) + self._draw_noise(xy, rng)]))
        if kind == "crowns":
            _, rays, depth_m = replace(self, count=12_000, seed=self.seed + 1)._draw_depths()
            returns = self._move(_CENTRE + rays * depth_m[:, None])
        if kind == "sweeps":
            (folder / "sweeps").mkdir()
            write_tile(folder / "sweeps" / "all.laz", returns, None)
            return {}
        if kind in {"rasters", "terrain"}:
            raster = write_raster(folder / "model.tif", _to_grid(returns), 0.3)
            return {"lidar": str(raster), "lidar_kind": "surface" if kind == "rasters" else "auto"}
        crs = "EPSG:32617+5703" if self.has_datum else "EPSG:32617"
        classes = np.full(len(returns), 2 if kind == "ground returns" else 1, np.uint8)
        return {"lidar": str(write_tile(folder / "tile.las", _to_grid(returns), crs, classification=classes))}

    def _draw_noise(self, xy, rng):
        """A laser enters the plants, which grow in square plots."""
        column, row = (xy // _PLOT_M).T
        has_plants = (column + row) % 3 < 3 * self.plants
        return rng.normal(0.0, np.where(has_plants, 0.4, 0.01))


def _ground(xy):
    """It does not repeat, so that a part has only one place."""
    x, y = xy.T
    return 0.6 * np.sin(x / 4.0) * np.cos(y / 5.0) + 0.4 * np.sin(x / 9.0 + y / 3.5)


def _cast(rays):
    depth_m = np.full(len(rays), HEIGHT_M)
    for _ in range(6):
        depth_m = HEIGHT_M - _ground(rays[:, :2] * depth_m[:, None])
    return depth_m


def _to_grid(points):
    return CrsTransform(COMPOUND, EnuFrame(**ORIGIN), "ellipsoidal", UNDULATION_M).crs_from_enu(points)
