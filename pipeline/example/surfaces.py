"""Textures of surfaces, as a pixel of any size sees them."""

from __future__ import annotations

import math
from dataclasses import dataclass

import cv2
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats, Ints, Singles, plain
from epitransfer.pipeline.example.render_kernels import add_wave, blend_rows, fill_panel_cells

Colour = tuple[float, float, float]

_SAMPLES = 1024
_SAMPLES_PER_WAVE = 8
# One sigma of the blur by lens and pixel, in footprints. It leaves 38 % of a wave at the Nyquist frequency.
_BLUR_FOOTPRINTS = 0.44
# Weaker bands are skipped.
_INVISIBLE = 0.01
# Each band is rotated by the golden angle against the last one, so their periods never line up.
_GOLDEN_RAD = 2.399963229728653
_ROW = 1024
_CELLS = 64


@dataclass(frozen=True, slots=True)
class NoiseTexture:
    """One octave of noise as a periodic tile, sampled at any scale, and random numbers by cell."""

    tile: Singles  # (n + 1, n + 1) unit variance; the last row and column repeat the first
    shifts: Floats  # (64, 2) start position in the tile for each salt, samples
    cells: Singles  # (4, m, m) random numbers in 0..1

    @classmethod
    def from_seed(cls, seed: int) -> NoiseTexture:
        """A tile with a spectrum one octave wide, around eight samples per wave."""
        rng = np.random.default_rng([seed, 1])
        spectrum = np.fft.rfft2(rng.standard_normal((_SAMPLES, _SAMPLES)))
        frequency = np.hypot(np.fft.fftfreq(_SAMPLES)[:, None], np.fft.rfftfreq(_SAMPLES)[None, :])
        frequency[0, 0] = 1e-9
        octaves = np.log2(frequency * _SAMPLES_PER_WAVE)
        octave = np.fft.irfft2(spectrum * np.exp(-0.5 * (octaves / 0.45) ** 2), s=(_SAMPLES, _SAMPLES))
        tile: Singles = np.pad(octave / octave.std(), ((0, 1), (0, 1)), mode="wrap").astype(np.float32)
        return cls(tile, rng.uniform(0.0, _SAMPLES, (64, 2)), rng.random((4, _CELLS, _CELLS), np.float32))

    def sample_bands(
        self, x_m: Floats, y_m: Floats, footprint_m: Singles, lengths_m: tuple[float, ...], salt: int
    ) -> Singles:
        """Noise of several wavelengths as a pixel of this footprint sees it, (n,), with unit variance per band.

        `salt` selects independent noise; each band uses the next salt.
        """
        out = np.zeros(len(x_m), np.float32)
        finest = float(footprint_m.min()) if len(footprint_m) else 0.0
        x_m, y_m, footprint_m = plain(x_m), plain(y_m), plain(footprint_m, np.float32)
        room = np.empty(len(out), np.int32), np.empty((2, len(out)), np.float32)
        for band, length_m in enumerate(lengths_m, salt):
            blur = 2.0 * (math.pi * _BLUR_FOOTPRINTS / length_m) ** 2
            if math.exp(-blur * finest**2) >= _INVISIBLE:
                angle, scale = _GOLDEN_RAD * (band + 1), _SAMPLES_PER_WAVE / length_m
                turn = scale * math.cos(angle), scale * math.sin(angle), *self.shifts[band % len(self.shifts)].tolist()
                add_wave(self.tile.ravel(), len(self.tile), x_m, y_m, turn, blur, footprint_m, *room, out)
        return out


@dataclass(frozen=True, slots=True)
class Cells:
    """A regular grid: tiles, planks, ribs or stripes."""

    size_m: tuple[float, float]  # width and height of a cell; 0 for strips without joints in this direction
    joint_m: float = 0.0  # half the width of the joints
    joint: float = 0.0  # brightness of the joints, as a share more or less
    spread: float = 0.0  # largest difference of a cell's brightness, as a share
    soft_m: float = 0.0  # width of the change from one cell to the next

    def brightness(self, noise: NoiseTexture, places: tuple[Floats, Floats], footprint_m: Singles) -> Singles:
        """(n,) difference of the brightness, as a share."""
        joint = np.zeros(len(footprint_m), np.float32)
        cell = []
        resolved = np.ones_like(joint)
        for place, size_m in zip(places, self.size_m, strict=True):
            if size_m == 0.0:
                cell.append(np.zeros_like(joint))
                continue
            nearest = np.rint(place / size_m)
            beyond = place - nearest * size_m
            # All contrast if a pixel is a quarter of a cell, none from half of it.
            resolved = np.clip(np.float32(2.0) - np.float32(4.0 / size_m) * footprint_m, 0.0, resolved)
            joint = np.maximum(joint, edge_coverage(self.joint_m - np.abs(beyond), footprint_m))
            if self.spread:
                change = edge_coverage(beyond, np.maximum(footprint_m, np.float32(self.soft_m)))
                cell.append((nearest - _CELLS * np.floor(nearest / _CELLS) + change).astype(np.float32))
        shade = np.float32(self.joint) * joint
        if self.spread:
            cells = np.pad(noise.cells[0], 1, mode="wrap")
            shade += np.float32(2.0 * self.spread) * (sample_bilinear(cells, cell[0], cell[1]) - np.float32(0.5))
        return shade * resolved


@dataclass(frozen=True, slots=True)
class Panels:
    """Rectangles of random size on a grid: windows, posters or hatches."""

    size_m: tuple[float, float]  # width and height of a cell of the grid
    smallest_m: tuple[float, float]  # smallest half width and half height
    largest_m: tuple[float, float]  # largest half width and half height
    share: float  # share of the cells with a panel
    colours: tuple[Colour, Colour]  # two colours; the first one differs from panel to panel
    spread: float  # largest difference of its red, green and blue, as a share
    # size of printed squares of both colours; without them, the first colour is below a random height
    check_m: float = 0.0
    frame_m: float = 0.0

    def paint(
        self,
        colour: Singles,
        noise: NoiseTexture,
        places: tuple[Floats, Floats],
        footprint_m: Singles,
        half_m: tuple[float, float],
        salt: int,
    ) -> None:
        """Paints the panels that fit on the face over its colour, (n, 3)."""
        at, found = np.empty(len(colour), np.int64), np.empty((7, len(colour)), np.float32)
        sizes = plain([self.size_m, self.smallest_m, self.largest_m, half_m])
        u, v, size = plain(places[0]), plain(places[1]), plain(footprint_m, np.float32)
        count = fill_panel_cells(u, v, sizes, float(self.share), salt, noise.cells, size, at, found)
        if not count:
            return
        at, (cover, u, v, height), chance = at[:count], found[:4, :count], found[4:, :count]
        size = size[at]
        if self.check_m:
            squares = (edge_coverage(np.abs(np.mod(x, 2.0 * self.check_m) - self.check_m) - 0.5 * self.check_m, size)
                       for x in (u, v))  # fmt: skip
            second = np.abs(next(squares) - next(squares))
        else:
            second = edge_coverage((2.0 * chance[2] - 1.0) * self.largest_m[1] - height, size)
        inside = np.asarray(self.colours[0], np.float32) * (1.0 + np.float32(self.spread) * (2.0 * chance.T - 1.0))
        inside = blend(inside, self.colours[1], second)
        if self.frame_m:
            frame = 1.0 - edge_coverage(np.minimum(u, v) - np.float32(self.frame_m), size)
            inside = blend(inside, _FRAME, frame)
        blend_into(colour, at, inside, cover)


_FRAME: Colour = (222.0, 220.0, 214.0)
_SPOT_WEIGHTS = (0.25, 0.7)


@dataclass(frozen=True, slots=True)
class Material:
    """What a surface looks like."""

    colour: Colour  # RGB in full light, 0..255
    # wavelengths (m) and contrast (one sigma per resolved wave, as a share) of one or two kinds of noise
    noise: tuple[tuple[tuple[float, ...], float], ...] = ()
    spots: Colour | None = None  # second colour, in spots that follow the noise
    cells: Cells | None = None
    panels: Panels | None = None
    rim_m: float = 0.0  # width of a lighter rim

    def paint(
        self,
        noise: NoiseTexture,
        places: tuple[Floats, Floats],
        footprint_m: Singles,
        half_m: tuple[float, float] = (np.inf, np.inf),
        salt: int = 0,
    ) -> Singles:
        """Colours in full light, (n, 3), at positions along both axes of the face, m."""
        u, v = places
        light, mix = np.ones(len(u), np.float32), np.zeros(len(u), np.float32)
        for kind, (lengths_m, contrast) in enumerate(self.noise):
            waves = noise.sample_bands(u + 41.0 * salt, v, footprint_m, lengths_m, 20 * kind)
            light += np.float32(contrast) * waves
            if self.spots:
                mix += np.float32(_SPOT_WEIGHTS[kind]) * waves
        if self.cells:
            light += self.cells.brightness(noise, places, footprint_m)
        if self.rim_m:
            rim = np.minimum(half_m[0] - np.abs(u), half_m[1] - np.abs(v))
            light *= 1.0 + np.float32(0.3) * edge_coverage(self.rim_m - rim, footprint_m)
        colour = uniform(self.colour, len(u))
        if self.spots:
            share = np.clip(mix * np.float32(0.8) + np.float32(0.5), 0.0, 1.0)
            colour = blend(colour, self.spots, share * share * (np.float32(3.0) - np.float32(2.0) * share))
        colour *= np.maximum(light, 0.15)[:, None]
        if self.panels:
            self.panels.paint(colour, noise, places, footprint_m, half_m, salt)
        return colour


PLAIN = Material((150.0, 150.0, 150.0))


def octaves(finest_m: float, count: int) -> tuple[float, ...]:
    """Wavelengths that double each time."""
    return tuple(finest_m * 2.0**k for k in range(count))


def sample_bilinear(table: Singles, column: Singles, row: Singles) -> Singles:
    """Bilinear values of a table at (n,) columns and rows; edges are repeated."""
    n = len(column)
    rows = max(1, -(-n // _ROW))
    at = np.zeros((2, rows * _ROW), np.float32)
    at[0, :n], at[1, :n] = column, row
    grid = at.reshape(2, rows, _ROW)
    found = cv2.remap(table, grid[0], grid[1], cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
    return np.asarray(found, np.float32).reshape(-1)[:n]


def edge_coverage(distance_m: Floats | Singles, footprint_m: Singles) -> Singles:
    """Share of a pixel inside an edge, (n,), from the distance to the edge (positive inside) and the pixel size."""
    return np.clip(np.asarray(distance_m, np.float32) / footprint_m + np.float32(0.5), 0.0, 1.0)


def uniform(colour: Colour, count: int) -> Singles:
    """(n, 3) copies of a colour. Each channel lies together in memory, which makes arithmetic several times faster."""
    return np.full((count, 3), colour, np.float32, order="F")


def blend(colour: Singles, other: Singles | Colour, share: Singles) -> Singles:
    """Blends (n, 3) colours with (n,) shares of the other colour."""
    out = np.subtract(np.asarray(other, np.float32), colour, order="F")
    out *= np.asarray(share, np.float32)[:, None]
    out += colour
    return out


def blend_into(colour: Singles, at: Ints, other: Singles, share: Singles | Floats) -> None:
    """Blends (m, 3) other colours into the rows `at` (m,) of (n, 3) colours."""
    channels = plain(colour.T, np.float32)
    blend_rows(at, plain(other.T, np.float32), plain(share, np.float32), channels)
    if not np.may_share_memory(channels, colour):
        colour[:] = channels.T
