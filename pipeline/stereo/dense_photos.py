"""The four steps from a photo to its depth map and its dense points.

Each step needs the results of the step before from other photos. They pass through files, so memory does not grow with
the flight, and an interrupted run continues.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

import cv2
import numpy as np

from pipeline.engine.run_folder import finished_file
from pipeline.flight import Flight, select
from pipeline.fusion.tile_fusion import grade_quality
from pipeline.geodesy.crs import FrameTransform
from pipeline.geodesy.enu import has_unit
from pipeline.geometry.arrays import AnyArray, Bytes, Floats, Ints
from pipeline.geometry.matches import SeenLens
from pipeline.images.cache import WORKING_PX, read_luminance, read_preview
from pipeline.images.false_colours import convert_to_grey
from pipeline.images.fixed_pattern import hidden_pixels
from pipeline.images.reading import prepare_grey, read_reduced, resize_image, to_full_pixels
from pipeline.points.geoparquet import COVARIANCE
from pipeline.stereo.colours import balance_colours, sample_tones
from pipeline.stereo.completion import CompleteDepths, complete_depths
from pipeline.stereo.consistency import STRIDE, CheckedDepths, RawDepths, check_depths
from pipeline.stereo.dense_errors import SharedErrors, estimate_shared_errors, group_cells
from pipeline.stereo.dense_tiles import DENSE_POINT, TileShare, list_shares, sort_by_tile
from pipeline.stereo.depth_files import (
    DEPTH_BITS,
    SIGMA_BITS,
    depth_map_path,
    local_sigma_path,
    round_bits,
    sky_path,
    write_depth_map,
    write_local_sigma,
    write_sky,
)
from pipeline.stereo.edges import ColourView, NearPhotos
from pipeline.stereo.foliage import add_foliage, count_halvings, sweep_foliage
from pipeline.stereo.options import DENSE_OPTIONS, DenseOptions
from pipeline.stereo.sweep import GreyView, search_depths
from pipeline.stereo.view_selection import ViewPlan
from pipeline.stereo.views import PinholeView

# Sigma of the distance from a point to the place whose depth its window measures, in pixels of the map.
_ACROSS_PX = 0.3
# A point with a larger sigma from the matches, as a share of its depth, gets the worst quality.
_DOUBTFUL = 0.02
# The search at the edges also takes this number of near photos, which look into narrow gaps.
_NEAR_SOURCES = 1
_CHECKED = ("inverse", "sigma", "n_maps", "is_best")
_UP = np.array([0.0, 0.0, 1.0])


@dataclass(frozen=True, slots=True)
class PhotoYield:
    """What a photo adds to the result."""

    filled: float  # Share of its pixels with a depth
    shares: list[TileShare]
    spacings_m: AnyArray  # Of every thousandth point
    sky: float = 0.0  # Share of its pixels


@dataclass(frozen=True, slots=True)
class DenseJob:
    """What the steps need."""

    flight: Flight
    lenses: Mapping[str, SeenLens]
    views: Mapping[str, PinholeView]
    levels: int
    max_range_m: float
    transform: FrameTransform  # To metres on the grid of the CRS
    tile_m: int
    scratch: Path
    maps: Path  # The folder for the depth maps
    map_range_m: float = np.inf  # As `max_range_m`, which is for the points
    options: DenseOptions = DENSE_OPTIONS
    cache: Path | None = None  # Of the run, with the copies of the photos

    def subset(self, plans: list[ViewPlan]) -> DenseJob:
        """Only what some photos need."""
        names = sorted(
            {name for plan in plans for name in (plan.frame_id, *plan.partners, *plan.sources, *plan.neighbours)}
        )
        lenses, views = select(self.lenses, names), select(self.views, names)
        return replace(self, flight=self.flight.subset(names), lenses=lenses, views=views)

    def prepare(self, plan: ViewPlan) -> None:
        """Step 1: stores the view of the photo."""
        name, view = plan.frame_id, self.views[plan.frame_id]
        if self._file(name, "grey").exists():
            return
        size = view.camera.width, view.camera.height
        image = self.flight.images[name]
        if self.cache and max(size) <= WORKING_PX:
            luminance, photo = read_luminance(image, self.cache), read_preview(image, self.cache)
        else:
            photo = read_reduced(image, max(size))
            luminance = convert_to_grey(photo)
        luminance = resize_image(luminance, size)
        grey, colour = view.undistort(
            prepare_grey(image, luminance), _tint(luminance, photo), hidden_pixels(image, size)
        )
        self._save(name, colour=colour, tones=sample_tones(colour, grey), grey=grey)

    def load_view(self, name: str) -> GreyView:
        """What step 1 stored."""
        return GreyView(self.views[name], self._load(name, "grey"))

    def search(self, plan: ViewPlan) -> None:
        """Step 2: stores the unchecked depths."""
        if self._file(plan.frame_id, "inverse").exists():
            return
        ref, *sources = map(self.load_view, (plan.frame_id, *plan.sources))
        raw = RawDepths.from_search(search_depths(ref, sources, plan.seeds, self.levels, self.options), self.options)
        self._save(plan.frame_id, samples=raw.samples, inverse=raw.inverse)

    def check(self, plan: ViewPlan) -> None:
        """Step 3: stores the checked depths, and unchecked ones of the foliage that is left."""
        name = plan.frame_id
        if self._file(name, "foliage").exists():
            return
        checked = self._check(plan)
        self._save(name, **{f"checked_{kind}": getattr(checked, kind) for kind in _CHECKED})
        if plan.sources[1:] and self.options.foliage:
            ref, *sources = map(self.load_view, (name, *plan.sources))
            halvings = count_halvings(ref.view, self.levels)
            coarse = sweep_foliage(ref, sources, plan.seeds, checked.inverse, halvings, self.options)
            self._save(name, foliage_samples=coarse.samples, foliage=coarse.inverse)

    def finish(self, plan: ViewPlan) -> PhotoYield:
        """Step 4: checks the foliage, writes the map, and stores the points that this photo shows best."""
        name = plan.frame_id
        if not self._file(name, "points").exists():
            of_pixels, points = self._write_map(plan)
            self._save(name, filled=np.array(of_pixels), points=sort_by_tile(points, self.tile_m))
        shares = list(list_shares(self._file(name, "points"), self.tile_m))
        spacings_m = self._load(name, "points")["spacing_m"][::1000].copy()
        filled, sky = self._load(name, "filled").tolist()
        return PhotoYield(filled, shares, spacings_m, sky)

    def _check(self, plan: ViewPlan) -> CheckedDepths:
        name = plan.frame_id
        if self._file(name, f"checked_{_CHECKED[-1]}").exists():
            return CheckedDepths(*(self._load(name, f"checked_{kind}") for kind in _CHECKED))
        neighbours = [(self.views[other], self._raw(other)) for other in plan.neighbours]
        return check_depths(self.views[name], self._raw(name), neighbours, self.max_range_m, self.options)

    def _complete(self, plan: ViewPlan) -> tuple[CheckedDepths, CompleteDepths] | None:
        """The samples and the whole map, both with the foliage; None if no depth is confirmed."""
        name, checked = plan.frame_id, self._check(plan)
        fine, coarse = checked, None
        if self._file(name, "foliage").exists():
            names = [one for one in (name, *plan.neighbours) if self._file(one, "foliage").exists()]
            own, *others = ((self.views[one], self._raw_foliage(one)) for one in names)
            checked, coarse = add_foliage(fine, *own, others, self.max_range_m, self.options)
        if not checked.inverse.any():
            return None
        nearest = [(self.views[other], self._raw(other)) for other in plan.neighbours[: len(plan.sources)]]
        sources = [self._load_colours(other) for other in plan.neighbours[: len(plan.sources) + _NEAR_SOURCES]]
        photos = NearPhotos(self._load_colours(name), sources, plan.seeds)
        whole = complete_depths(photos.ref.photo, self._raw(name), fine, nearest, _UP, self.options, photos)
        if whole.is_overruled is not None and whole.is_sky is not None:
            checked = checked.without((whole.is_overruled & (fine.inverse > 0.0)) | whole.is_sky[::STRIDE, ::STRIDE])
        if not checked.inverse.any():
            return None
        return checked, (whole.with_foliage(coarse) if coarse else whole).within(self.views[name], self.map_range_m)

    def _write_map(self, plan: ViewPlan) -> tuple[tuple[float, float], AnyArray]:
        """Returns the shares of its pixels with a depth and with sky, and its points."""
        name, view = plan.frame_id, self.views[plan.frame_id]
        if (found := self._complete(plan)) is None:
            return (0.0, 0.0), np.zeros(0, DENSE_POINT)
        checked, whole = found
        inverse = np.where(checked.inverse > 0.0, checked.inverse, whole.sample())
        kept = inverse > 0.0
        pixels, depth_m = np.stack(np.nonzero(kept)[::-1]).T * STRIDE, 1.0 / inverse[kept]
        cell, rows = group_cells(view, pixels, depth_m)
        anchors = view.points(pixels[rows], depth_m[rows])
        errors = estimate_shared_errors(self.flight, self.lenses, self.views, plan, anchors)
        shared = np.zeros_like(checked.sigma)
        shared[kept] = errors.depth_share[cell]
        # Without a sigma, as at the very rim of a lens, a depth is not published.
        checked = replace(checked, is_best=checked.is_best & np.isfinite(shared))
        bands, local = whole.resample_with_local(view, shared)
        with finished_file(depth_map_path(self.maps, plan.frame_id), self.scratch) as path:
            write_depth_map(path, *bands, has_unit=has_unit(self.transform.crs))
        with finished_file(local_sigma_path(self.maps, name), self.scratch) as path:
            write_local_sigma(path, local)
        if (sky := whole.resample_sky(view)) is not None:
            with finished_file(sky_path(self.maps, name), self.scratch) as path:
                write_sky(path, sky)
        points = self._make_points(name, checked, cell[checked.is_best[kept]], anchors, errors)
        tones = ((self.views[other], self._load(other, "tones")) for other in plan.neighbours)
        colour = balance_colours(view, self._load(name, "colour"), inverse, self._load(name, "tones"), tones)
        points["red"], points["green"], points["blue"] = colour[checked.is_best].T
        filled = np.count_nonzero(bands[0] > 0.0) / bands[0].size
        return (filled, 0.0 if sky is None else float(sky.mean())), points

    def _make_points(
        self, name: str, checked: CheckedDepths, cell: Ints, anchors: Floats, errors: SharedErrors
    ) -> AnyArray:
        """Records of DENSE_POINT without colours; `errors` are those of `anchors` (m, 3), one in each cell."""
        view, best, camera = self.views[name], np.nonzero(checked.is_best), self.flight.cameras[name]
        depth_m, sigma, n_maps = 1.0 / checked.inverse[best], checked.sigma[best], checked.n_maps[best]
        p_in_enu_m, points = view.points(np.stack(best[::-1]).T * STRIDE, depth_m), np.zeros(len(cell), DENSE_POINT)
        # Within a cell, the conversion to the CRS is linear.
        to_crs = self.transform.jacobian(view.pose.centre)
        offsets = self.transform.crs_from_enu(anchors) - anchors @ to_crs.T
        # Coordinates without digits of noise compress to a third.
        unit_m = 2.0 ** np.floor(np.log2(1e-5 / checked.inverse.max()))
        points["xyz"] = np.round((p_in_enu_m @ to_crs.T + offsets.take(cell, axis=0)) / unit_m) * unit_m
        sight = to_crs @ (p_in_enu_m - view.pose.centre).T
        pixel_m = np.linalg.norm(sight, axis=0) / view.pinhole.fx
        along, across_m2, shared = sight * sigma, (_ACROSS_PX * pixel_m) ** 2, to_crs @ errors.covariance @ to_crs.T
        for column, i, j in zip(COVARIANCE, (0, 1, 2, 0, 0, 1), (0, 1, 2, 1, 2, 2), strict=True):
            value = shared[:, i, j].take(cell) + along[i] * along[j]
            points[column] = np.sqrt(value + across_m2) if i == j else value
        local_m = np.sqrt(along[2] ** 2 + across_m2)
        points["sigma_local_m"], points["depth_m"] = round_bits(local_m, SIGMA_BITS), round_bits(depth_m, DEPTH_BITS)
        spacing_m = STRIDE * pixel_m * (1 if checked.spacing is None else checked.spacing[best])
        points["quality"] = grade_quality(local_m, 2.0 * spacing_m, n_maps.astype(np.int64) - 1, sigma > _DOUBTFUL)
        points["spacing_m"], points["n_frames"] = spacing_m, n_maps
        points["frame"] = self.flight.pose_covariances.index[name]
        points["parallax_deg"] = round_bits(np.degrees(errors.parallax_rad), SIGMA_BITS)[cell]
        in_map = np.stack([plane[::STRIDE, ::STRIDE][best] for plane in view.pixels_in_photo()], dtype=np.float64).T
        in_photo = to_full_pixels(in_map, (view.camera.width, view.camera.height), (camera.width, camera.height))
        points["u"], points["v"] = round_bits(in_photo.T, DEPTH_BITS)
        return points

    def _load_colours(self, name: str) -> ColourView:
        return ColourView(self.load_view(name), self._load(name, "colour"), self._load(name, "checked_inverse"))

    def _raw(self, name: str) -> RawDepths:
        return RawDepths(self._load(name, "inverse"), self._load(name, "samples"))

    def _raw_foliage(self, name: str) -> RawDepths:
        return RawDepths(self._load(name, "foliage"), self._load(name, "foliage_samples"))

    def _file(self, name: str, kind: str) -> Path:
        return self.scratch / f"{self.flight.pose_covariances.index[name]}-{kind}.npy"

    def _load(self, name: str, kind: str) -> AnyArray:
        # Most of a neighbour's map is never read.
        return np.asarray(np.load(self._file(name, kind), mmap_mode="c"))

    def _save(self, name: str, **arrays: AnyArray) -> None:
        """Stores arrays in their order: the last one marks the step as done."""
        for kind, values in arrays.items():
            with finished_file(self._file(name, kind), self.scratch) as path:
                np.save(path, values)


def _tint(luminance: Bytes, small: Bytes) -> Bytes:
    """Red, green and blue from an image's luminance and a smaller copy in colour, as in a JPEG file."""
    colour = cv2.resize(cv2.cvtColor(small, cv2.COLOR_RGB2YCrCb), luminance.shape[::-1])
    cv2.insertChannel(luminance, colour, 0)
    return np.asarray(cv2.cvtColor(colour, cv2.COLOR_YCrCb2RGB), np.uint8)
