"""Seeded references of a `Site`, as portals publish them."""

import gzip
import zipfile
from dataclasses import dataclass

import numpy as np
import pyproj
import rasterio
from scipy import ndimage, special

from epitransfer.pipeline.core.geodesy.crs import CrsTransform
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from tests.support.files.lidar_files import write_tile
from tests.support.scenes.drawn_sites import CELL_M, HALF_M, look_up
from tests.support.scenes.score_scenes import ORIGIN, UNDULATION_M

_IN_METRES, _IN_FEET = "EPSG:32617+5703", "EPSG:2284+6360"
_FOOT_M = 1200.0 / 3937.0
_CLOUD_HALF_M = 75.0
_BUFFER_M = 4.0
_GRASS_M = 0.05
BESIDE = ("nothing", "nothing", "other model", "heights above ground", "merged copy", "other form")


@dataclass(frozen=True)
class Reference:
    """What is published."""

    is_raster: bool
    is_terrain: bool
    cell_m: float
    per_m2: float
    noise_m: float
    has_cell_tops: bool  # whether a cell of a surface has its highest return, and not their mean
    west_m: float  # it covers nothing further west
    is_tiled: bool
    beside: str
    is_in_feet: bool
    packing: str
    grass_m: float = 0.0  # photos show its top, and a model of the terrain the soil

    @classmethod
    def draw(cls, rng):
        return cls(
            is_raster=rng.random() < 0.6,
            is_terrain=rng.random() < 0.5,
            cell_m=rng.choice([0.25, 0.5, 0.5, 1.0, 1.0, 1.0, 2.0, 2.0, 5.0, 10.0, 30.0]),
            per_m2=np.exp(rng.uniform(np.log(0.5), np.log(20.0))),
            noise_m=rng.uniform(0.015, 0.05),
            has_cell_tops=rng.random() < 0.5,
            west_m=rng.uniform(-30.0, 25.0) if rng.random() < 0.2 else -HALF_M,
            is_tiled=rng.random() < 0.4,
            beside=rng.choice(BESIDE),
            is_in_feet=rng.random() < 0.2,
            packing=rng.choice(["", "", "", "gz", "zip"]),
            grass_m=abs(rng.spawn(1)[0].normal(0.0, _GRASS_M)),
        )

    @property
    def spacing_m(self):
        return self.cell_m if self.is_raster else self.per_m2**-0.5

    @property
    def is_whole(self):
        return self.west_m == -HALF_M

    def describe(self):
        form = f"cells of {self.cell_m:g} m" if self.is_raster else f"{self.per_m2:.1f} returns per m²"
        traits = {"tops": self.has_cell_tops and self.is_raster and not self.is_terrain, "partial": not self.is_whole}
        traits |= {"tiled": self.is_tiled, "feet": self.is_in_feet, self.packing: self.packing}
        named = [name for name, holds in traits.items() if holds]
        return ", ".join(["terrain" if self.is_terrain else "surface", form, *named, f"beside {self.beside}"])

    def write(self, site, folder, rng):
        folder.mkdir()
        if self.is_raster:
            heights_m = self._grid(site, rng, is_terrain=self.is_terrain)
            self._write_rasters(folder, "model", heights_m, is_tiled=self.is_tiled)
        else:
            returns = self.scan(site, rng)
            self.write_clouds(folder, "cloud", returns, is_tiled=self.is_tiled)
        if self.beside == "merged copy" and self.is_raster:
            self._write_rasters(folder, "all", heights_m)
        elif self.beside == "merged copy":
            self.write_clouds(folder, "all", returns)
        elif self.beside == "other form" and self.is_raster:
            self.write_clouds(folder, "cloud", self.scan(site, rng))
        elif self.beside == "other form":
            self._write_rasters(folder, "model", self._grid(site, rng, is_terrain=self.is_terrain))
        elif self.beside == "other model":
            self._write_rasters(folder, "other", self._grid(site, rng, is_terrain=not self.is_terrain))
        elif self.beside == "heights above ground":
            above_m = self._grid(site, rng, is_terrain=False) - self._grid(site, rng, is_terrain=True)
            self._write_rasters(folder, "above", np.maximum(above_m, 0.0), is_height=False)
        for file in [*folder.iterdir()] if self.packing else ():
            _pack(file, self.packing)

    @property
    def _crs(self):
        return _IN_FEET if self.is_in_feet else _IN_METRES

    @property
    def _transform(self):
        return CrsTransform(pyproj.CRS(self._crs), EnuFrame(**ORIGIN), "ellipsoidal", UNDULATION_M)

    @property
    def _cell(self):
        return self.cell_m / (_FOOT_M if self.is_in_feet else 1.0)

    def _list_cells(self):
        """The middles (rows, columns, 3) of the cells in the CRS, at the height of the origin."""
        count = int(max(_CLOUD_HALF_M, min(4.0 * self.cell_m, HALF_M)) / self.cell_m)
        steps = self._cell * (np.arange(-count, count) + 0.5)
        x, y = np.meshgrid(steps, -steps)
        return self._transform.crs_from_enu(np.zeros(3)) + np.dstack([x, y, 0.0 * x])

    def _grid(self, site, rng, *, is_terrain):
        """The heights of the cells in the local frame."""
        width = max(round(self.cell_m / CELL_M), 1) | 1
        layer = site.ground_m - self.grass_m if is_terrain else site.top_m
        is_top = self.has_cell_tops and not is_terrain
        layer = (ndimage.maximum_filter if is_top else ndimage.uniform_filter)(layer, width)
        cells = self._list_cells()
        first, east, south = self._transform.enu_from_crs(cells[[0, 0, -1], [0, -1, 0]])
        down, across = np.indices(cells.shape[:2]) / (len(cells) - 1.0)
        places = first + across[..., None] * (east - first) + down[..., None] * (south - first)
        heights_m = look_up(layer, places.reshape(-1, 3)).reshape(cells.shape[:2])
        if is_top:
            n_returns = max(self.per_m2 * self.cell_m**2, 1.0)
            heights_m += self.noise_m * special.ndtri(rng.random(heights_m.shape) ** (1.0 / n_returns))
        else:
            heights_m += rng.normal(0.0, self.noise_m / max(self.cell_m, 1.0), heights_m.shape)
        return np.where(places[..., 0] > self.west_m, heights_m, np.nan)

    def _write_rasters(self, folder, name, heights_m, *, is_tiled=False, is_height=True):
        cells = self._list_cells()
        values = heights_m * self._cell / self.cell_m + cells[..., 2] * is_height
        half = len(cells) // 2
        parts = (slice(0, half + 1), slice(half, None)) if is_tiled else (slice(None),)
        for number, at in enumerate((rows, columns) for rows in parts for columns in parts):
            x, y, _ = cells[at][0, 0]
            place = rasterio.Affine(self._cell, 0.0, x - self._cell / 2.0, 0.0, -self._cell, y + self._cell / 2.0)
            profile = {"count": 1, "dtype": "float32", "nodata": -9999.0, "crs": self._crs, "transform": place}
            with rasterio.open(
                folder / f"{name}_{number}.tif", "w", "GTiff", *values[at].shape[::-1], **profile
            ) as file:
                file.write(np.nan_to_num(values[at], nan=-9999.0).astype(np.float32), 1)

    def scan(self, site, rng):
        """(n, 4) east, north, up and class. A laser enters the crowns, and a quarter of its pulses reach the ground."""
        places = rng.uniform(-_CLOUD_HALF_M, _CLOUD_HALF_M, (int(self.per_m2 * (2.0 * _CLOUD_HALF_M) ** 2), 2))
        places = places[places[:, 0] > self.west_m]
        house_m, crown_m = (look_up(layer, places, 0) for layer in (site.houses_m, site.crowns_m))
        crown_m = (crown_m - rng.exponential(1.0, len(places))) * (rng.random(len(places)) > 0.25)
        above_m = np.maximum(np.maximum(house_m, crown_m), 0.0)
        up_m = look_up(site.ground_m, places) + above_m + rng.normal(0.0, self.noise_m, len(places))
        returns = np.column_stack([places, up_m, np.where(above_m > 0.0, 1, 2)])
        return returns[above_m == 0.0] - (0.0, 0.0, self.grass_m, 0.0) if self.is_terrain else returns

    def write_clouds(self, folder, name, returns, *, is_tiled=False):
        xyz = self._transform.crs_from_enu(returns[:, :3])
        for number, side in enumerate([(-1, -1), (-1, 1), (1, -1), (1, 1)] if is_tiled else [(0, 0)]):
            if (rows := np.all(returns[:, :2] * side > -_BUFFER_M, axis=1)).any():
                classes = returns[rows, 3].astype(np.uint8)
                write_tile(folder / f"{name}_{number}.las", xyz[rows], self._crs, classification=classes)


def _pack(file, packing):
    if packing == "gz":
        file.with_name(f"{file.name}.gz").write_bytes(gzip.compress(file.read_bytes(), 1))
    else:
        with zipfile.ZipFile(file.with_suffix(".zip"), "w") as archive:
            archive.write(file, file.name)
    file.unlink()
