"""The steps from a photo to its depth map and its dense points.

Each step needs the results of the step before from other photos. They pass through files, so memory does not grow with
the flight, and an interrupted run continues.
"""

from __future__ import annotations

import mmap
import pickle
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

import cv2
import numpy as np

from epitransfer.pipeline.core.files.writing import finished_file
from epitransfer.pipeline.core.flight import Flight, select
from epitransfer.pipeline.core.geodesy.crs import FrameTransform
from epitransfer.pipeline.core.geodesy.enu import has_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Bytes, Floats, Ints, Singles
from epitransfer.pipeline.core.geometry.matches import SeenLens
from epitransfer.pipeline.core.points.geoparquet import COVARIANCE
from epitransfer.pipeline.depth.depth_files import (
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
from epitransfer.pipeline.fuse.tile_fusion import grade_quality
from epitransfer.pipeline.inputs.images.cache import WORKING_PX, read_luminance, read_preview
from epitransfer.pipeline.inputs.images.false_colours import convert_to_grey
from epitransfer.pipeline.inputs.images.fixed_pattern import hidden_pixels
from epitransfer.pipeline.inputs.images.reading import prepare_grey, read_reduced, resize_image, to_full_pixels
from epitransfer.pipeline.inputs.radiometry.balance import DARK, SeenValues, solve_balance, spread_gain
from epitransfer.pipeline.products.stereo.completion import CompleteDepths, complete_depths
from epitransfer.pipeline.products.stereo.consistency import STRIDE, CheckedDepths, RawDepths, check_depths
from epitransfer.pipeline.products.stereo.dense_errors import SharedErrors, estimate_shared_errors, group_cells
from epitransfer.pipeline.products.stereo.dense_tiles import DENSE_POINT, TileShare, list_shares, sort_by_tile
from epitransfer.pipeline.products.stereo.drawing import LentMap, draw_maps, find_rough, sketch_map
from epitransfer.pipeline.products.stereo.edges import ColourView, NearPhotos
from epitransfer.pipeline.products.stereo.foliage import add_foliage, count_halvings, sweep_foliage
from epitransfer.pipeline.products.stereo.options import DENSE_OPTIONS, DenseOptions
from epitransfer.pipeline.products.stereo.regions import Region, average_blocks, choose_blocks
from epitransfer.pipeline.products.stereo.rivals import measure_rivals
from epitransfer.pipeline.products.stereo.sparse_ghosts import SparseGhosts
from epitransfer.pipeline.products.stereo.sweep import GreyView, search_depths
from epitransfer.pipeline.products.stereo.view_selection import ViewPlan
from epitransfer.pipeline.products.stereo.views import PinholeView

# Cells along the longer side of a view.
_CELLS = 40

# Arrays begin with a line of the processor's cache. The last line of a file says where its index begins.
_LINE = 64

# Sigma of the distance from a point to the place whose depth its window measures, in pixels of the map.
_ACROSS_PX = 0.3
# A point with a larger sigma from the matches, as a share of its depth, gets the worst quality.
_DOUBTFUL = 0.02
# The search at the edges also takes this number of near photos, which look into narrow gaps.
_NEAR_SOURCES = 1
_UP = np.array([0.0, 0.0, 1.0])


@dataclass(frozen=True, slots=True)
class PhotoYield:
    """What a photo adds to the result."""

    filled: float  # Share of its pixels with a depth
    shares: list[TileShare]
    spacings_m: AnyArray  # Of every thousandth point
    sky: float = 0.0  # Share of its pixels
    searched: float = 1.0  # Likewise


class _Photo(NamedTuple):
    grey: Bytes
    colour: Bytes  # Of the samples
    tones: Singles


class _Search(NamedTuple):
    raw: RawDepths
    searched: Bools  # Of the blocks
    finished: Region  # The part that is checked and completed. The rest only confirms other maps


class _Check(NamedTuple):
    view: PinholeView  # Of the finished rectangle
    fine: CheckedDepths
    foliage: RawDepths | None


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
    ghosts: SparseGhosts | None = None  # None if the sparse points have none

    def subset(self, plans: list[ViewPlan]) -> DenseJob:
        """Only what some photos need."""
        groups = ((plan.frame_id, *plan.partners, *plan.sources, *plan.neighbours, *plan.lenders) for plan in plans)
        names = sorted(set().union(*groups))
        lenses, views = select(self.lenses, names), select(self.views, names)
        return replace(self, flight=self.flight.subset(names), lenses=lenses, views=views)

    def prepare(self, plan: ViewPlan) -> None:
        """Step 1: stores the view of the photo."""
        name, view = plan.frame_id, self.views[plan.frame_id]
        if self._file(name, "photo").exists():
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
        self._save(name, "photo", _Photo(grey, colour, sample_tones(colour, grey)))

    def load_view(self, name: str) -> GreyView:
        """What step 1 stored."""
        return GreyView(self.views[name], self._load(name, "photo").grey)

    def search(self, plan: ViewPlan) -> None:
        """Step 2: stores the unchecked depths of the places that this photo shows best."""
        if not self._file(plan.frame_id, "search").exists():
            self._search(plan, 0.0)

    def check_early(self, plan: ViewPlan) -> None:
        """Step 3: stores a sketch of what these maps show."""
        name, view = plan.frame_id, self.views[plan.frame_id]
        if self._file(name, "early").exists():
            return
        raw, searched, finished = self._load(name, "search")
        region = Region.from_blocks(searched, view, self.levels)
        checked = self._check(plan, region).inverse
        is_finished = region.cut(finished.mask(STRIDE), STRIDE)
        self._save(name, "early", sketch_map(region.crop(view), raw.cut(region), checked, is_finished, self.options))

    def search_more(self, plan: ViewPlan) -> None:
        """Step 4: adds the unchecked depths of the places that are rough in the maps of step 3."""
        view = self.views[plan.frame_id]
        is_rough = find_rough(view.halve(1), self._load_lent(plan, "early"), self.options)
        shares = average_blocks(is_rough.astype(np.float32), view, self.levels)
        self._search(plan, np.minimum(shares / self.options.rough_share, 1.0))

    def check(self, plan: ViewPlan) -> None:
        """Step 5: stores the checked depths, and unchecked ones of the foliage that is left."""
        name = plan.frame_id
        if self._file(name, "check").exists():
            return
        region = self._load_region(name)
        checked, coarse = self._check(plan, region), None
        ref = self.load_view(name).crop(region)
        if plan.sources[1:] and self.options.foliage and region.cells.any():
            sources = [self.load_view(other) for other in plan.sources]
            halvings = count_halvings(self.views[name], self.levels, self.options)
            coarse = sweep_foliage(ref, sources, plan.seeds, checked.inverse, halvings, self.options)
        self._save(name, "check", _Check(ref.view, checked, coarse))

    def complete(self, plan: ViewPlan) -> None:
        """Step 6: checks the foliage, and fills the gaps of the finished region."""
        name = plan.frame_id
        if self._file(name, "samples").exists():
            return
        checked, part = self._complete(plan)
        if plan.ranks is None:
            # Nothing is drawn into it, so it need not wait on the disk.
            self._write_map(plan, checked, part)
        else:
            self._save(name, "part", (checked, part))
        samples = (one[::STRIDE, ::STRIDE].copy() for one in (part.inverse, part.sigma))
        self._save(name, "samples", LentMap(self._load(name, "check").view, *samples))

    def finish(self, plan: ViewPlan) -> PhotoYield:
        """Step 7: draws the rest, writes the map, and stores the points that this photo shows best."""
        name = plan.frame_id
        self.complete(plan)
        if not self._file(name, "points").exists():
            checked, part = self._load(name, "part")
            drawn = draw_maps(self.views[name], self._load_lent(plan, "samples"))
            region = self._load_region(name)
            self._write_map(plan, checked.paste(region), part.paste(region, *drawn))
        shares = list(list_shares(self._file(name, "points"), self.tile_m))
        spacings_m = np.load(self._file(name, "points"), mmap_mode="r")["spacing_m"][::1000].copy()
        filled, sky = self._load(name, "filled")
        searched = float(self._load(name, "search").searched.mean())
        return PhotoYield(filled, shares, np.asarray(spacings_m), sky, searched)

    def _search(self, plan: ViewPlan, roughness: AnyArray | float) -> None:
        """Searches the blocks that it lacks; `roughness` (rows, columns) is from 0 to 1."""
        name, view = plan.frame_id, self.views[plan.frame_id]
        searched, finished = choose_blocks(plan.ranks, roughness, view, self.levels, self.options)
        if self._file(name, "search").exists():
            # A copy, since the file is replaced.
            before = deepcopy(self._load(name, "search"))
            raw, lacking = before.raw, searched & ~before.searched
        else:
            raw, lacking = RawDepths.unknown(view), searched
        if lacking.any():
            region = Region.from_blocks(lacking, view, self.levels)
            wider = region.widen()
            ref, *sources = map(self.load_view, (name, *plan.sources))
            part = None if lacking.all() else wider
            found = search_depths(ref, sources, plan.seeds, self.levels, self.options, part)
            new = RawDepths.from_search(found, self.options)
            np.copyto(wider.cut(raw.inverse), new.inverse, where=wider.cut(region.mask()))
            np.copyto(wider.cut(raw.samples, STRIDE), new.samples, where=wider.cut(region.mask(STRIDE), STRIDE))
        region = Region.from_blocks(finished, view, self.levels)
        raw.finish_only(region)
        self._save(name, "search", _Search(raw, searched, region))

    def _check(self, plan: ViewPlan, region: Region) -> CheckedDepths:
        """The samples of the rectangle of a region."""
        name = plan.frame_id
        view, raw = region.crop(self.views[name]), self._load(name, "search").raw.cut(region)
        return check_depths(view, raw, self._load_raws(plan.neighbours), self.max_range_m, self.options)

    def _complete(self, plan: ViewPlan) -> tuple[CheckedDepths, CompleteDepths]:
        """The samples and the map of the finished rectangle, both with the foliage."""
        name, region = plan.frame_id, self._load_region(plan.frame_id)
        view, fine, foliage = self._load(name, "check")
        checked, coarse = fine, None
        if foliage:
            checks = (self._load(other, "check") for other in plan.neighbours)
            others = [(other.view, other.foliage) for other in checks if other.foliage]
            checked, coarse = add_foliage(fine, view, foliage, others, self.max_range_m, self.options)
        if not checked.inverse.any():
            return checked, CompleteDepths.unknown(view)
        count = len(plan.sources)
        sources = [self._load_colours(other) for other in plan.neighbours[: count + _NEAR_SOURCES]]
        photos = NearPhotos(self._load_colours(name).crop(region), sources, plan.seeds)
        raw, nearest = self._load(name, "search").raw.cut(region), self._load_raws(plan.neighbours[:count])
        part = complete_depths(photos.ref.photo, raw, fine, nearest, _UP, self.options, photos)
        if part.is_overruled is not None and part.is_sky is not None:
            checked = checked.without((part.is_overruled & (fine.inverse > 0.0)) | part.is_sky[::STRIDE, ::STRIDE])
        if not checked.inverse.any():
            return checked, CompleteDepths.unknown(view)
        part = part.with_foliage(coarse) if coarse else part
        doubt = measure_rivals(photos.ref.photo, [one.photo for one in sources], part.inverse, self.options)
        return _add_doubt(checked, part.with_patterns(doubt > 0.0), doubt)

    def _write_map(self, plan: ViewPlan, checked: CheckedDepths, whole: CompleteDepths) -> None:
        """Also stores its points, and the shares of its pixels with a depth and with sky."""
        name, view = plan.frame_id, self.views[plan.frame_id]
        checked, whole = self._follow_ghosts(view, checked, whole.within(view, self.map_range_m))
        inverse = np.where(checked.inverse > 0.0, checked.inverse, whole.sample())
        kept = inverse > 0.0
        if not kept.any():
            self._save_points(name, np.zeros(0, DENSE_POINT), 0.0, 0.0)
            return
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
        points = np.zeros(0, DENSE_POINT)
        if checked.is_best.any():
            points = self._make_points(name, checked, cell[checked.is_best[kept]], anchors, errors)
            own = self._load(name, "photo")
            tones = ((self.views[other], self._load(other, "photo").tones) for other in plan.neighbours)
            finished = inverse * self._load_region(name).mask(STRIDE)
            colour = balance_colours(view, own.colour, finished, own.tones, tones)
            points["red"], points["green"], points["blue"] = colour[checked.is_best].T
        filled = np.count_nonzero(bands[0] > 0.0) / bands[0].size
        self._save_points(name, points, filled, 0.0 if sky is None else float(sky.mean()))

    def _follow_ghosts(
        self, view: PinholeView, checked: CheckedDepths, whole: CompleteDepths
    ) -> tuple[CheckedDepths, CompleteDepths]:
        """Without the depths of refuted ghosts, and with the doubt of unproven ones in the sigmas."""
        if self.ghosts is None:
            return checked, whole
        inverse = np.where(checked.inverse > 0.0, checked.inverse, whole.sample())
        is_known = inverse > 0.0
        depth_m = 1.0 / inverse[is_known]
        centre = view.pose.centre
        offsets_m = view.points(np.argwhere(is_known)[:, ::-1] * STRIDE, depth_m) - centre
        xyz_m = self.transform.crs_from_enu(centre[None]) + offsets_m @ self.transform.jacobian(centre).T
        doubt = np.zeros_like(checked.sigma)
        doubt[is_known] = self.ghosts.measure_doubt(xyz_m, depth_m)
        return _add_doubt(checked, whole, doubt)

    def _save_points(self, name: str, points: AnyArray, filled: float, sky: float) -> None:
        self._save(name, "filled", (filled, sky))
        with finished_file(self._file(name, "points"), self.scratch) as path, path.open("wb") as file:
            np.save(file, sort_by_tile(points, self.tile_m))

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
        shape_m = round_bits(np.sqrt(np.take(errors.shape_m2, cell) + local_m**2), SIGMA_BITS)
        # Rounding must not change the order of the three sigmas.
        points["sigma_z_m"] = np.maximum(points["sigma_z_m"], points["sigma_local_m"])
        points["sigma_shape_m"] = np.minimum(shape_m, points["sigma_z_m"])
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
        photo = self._load(name, "photo")
        checked = self._load_region(name).paste(self._load(name, "check").fine.inverse, STRIDE)
        return ColourView(GreyView(self.views[name], photo.grey), photo.colour, checked)

    def _load_region(self, name: str) -> Region:
        region: Region = self._load(name, "search").finished
        return region

    def _load_raws(self, names: Iterable[str]) -> list[tuple[PinholeView, RawDepths]]:
        return [(self.views[name], self._load(name, "search").raw) for name in names]

    def _load_lent(self, plan: ViewPlan, kind: str) -> Iterator[LentMap]:
        for name in plan.lenders:
            # A caller may finish a map before its lenders.
            with suppress(FileNotFoundError):
                yield self._load(name, kind)

    def _file(self, name: str, kind: str) -> Path:
        return self.scratch / f"{self.flight.pose_covariances.index[name]}-{kind}"

    def _load(self, name: str, kind: str) -> Any:
        return read_record(self._file(name, kind))

    def _save(self, name: str, kind: str, record: object) -> None:
        with finished_file(self._file(name, kind), self.scratch) as path:
            write_record(path, record)


def _add_doubt(checked: CheckedDepths, whole: CompleteDepths, doubt: Singles) -> tuple[CheckedDepths, CompleteDepths]:
    """With a further sigma for each sample, as a share of its depth. An infinite one drops the sample."""
    if not doubt.any():
        return checked, whole
    is_refuted = np.isinf(doubt)
    doubt = np.where(is_refuted, 0.0, doubt)
    sample = np.ix_(*(np.arange(size) // STRIDE for size in whole.inverse.shape))
    whole = replace(whole, inverse=whole.inverse * ~is_refuted[sample], sigma=np.hypot(whole.sigma, doubt[sample]))
    return replace(checked, sigma=np.hypot(checked.sigma, doubt)).without(is_refuted), whole


def _tint(luminance: Bytes, small: Bytes) -> Bytes:
    """Red, green and blue from an image's luminance and a smaller copy in colour, as in a JPEG file."""
    colour = cv2.resize(cv2.cvtColor(small, cv2.COLOR_RGB2YCrCb), luminance.shape[::-1])
    cv2.insertChannel(luminance, colour, 0)
    return np.asarray(cv2.cvtColor(colour, cv2.COLOR_YCrCb2RGB), np.uint8)


def write_record(path: Path, record: object) -> None:
    """Writes the arrays of a record as they are, and pickles the rest."""
    arrays: list[pickle.PickleBuffer] = []
    rest = pickle.dumps(record, protocol=5, buffer_callback=arrays.append)
    places = []
    with path.open("wb") as file:
        for array in arrays:
            start = file.tell()
            file.write(array.raw())
            places.append(slice(start, file.tell()))
            file.write(bytes(-file.tell() % _LINE))
        index_start = file.tell()
        pickle.dump((rest, places), file)
        file.write(index_start.to_bytes(_LINE))


def read_record(path: Path) -> Any:
    """What `write_record` wrote, mapped into memory: most of it is not read. Changes do not reach the file."""
    with path.open("rb") as file:
        data = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
    rest, places = pickle.loads(data[int.from_bytes(data[-_LINE:]) :])  # noqa: S301 - our own file
    return pickle.loads(rest, buffers=[data[place] for place in places])  # noqa: S301


def sample_tones(colour: Bytes, grey: Bytes) -> Singles:
    """(rows, columns, 4) in coarse cells of a view: logarithms of its colours, and a weight that ends at its rim."""
    size = [max(round(side * _CELLS / max(grey.shape)), 1) for side in grey.shape[::-1]]
    inside = cv2.resize(np.minimum(grey, 1), size, interpolation=cv2.INTER_AREA) > 0
    inset = cv2.distanceTransform(np.pad(inside, 1).astype(np.uint8), cv2.DIST_L1, 3)[1:-1, 1:-1]
    return np.dstack([np.log(cv2.resize(colour, size, interpolation=cv2.INTER_AREA) + np.float32(DARK)), inset])


def balance_colours(
    view: PinholeView, colour: Bytes, inverse: Singles, tones: Singles, others: Iterable[tuple[PinholeView, Singles]]
) -> Bytes:
    """The colours of a view's samples, from their inverse depths and the `sample_tones` of all views."""
    cells = cv2.resize(inverse, tones.shape[1::-1], interpolation=cv2.INTER_NEAREST_EXACT)
    if not (known := (cells > 0.0) & (tones[..., 3] > 0.0)).any():
        return colour
    pixels = (np.argwhere(known) + 0.5) * STRIDE * inverse.shape / cells.shape
    points = view.points(pixels[:, ::-1], 1.0 / cells[known])
    found = np.array([tones[known], *(_look_up(other, theirs, points) for other, theirs in others)])
    photos, places = np.nonzero(found[..., 3] > 0.0)
    seen = SeenValues(photos, places, found[photos, places, :3], found[photos, places, 3])
    balance = solve_balance(seen, len(found))
    gain = spread_gain(tones[..., :3], known, balance.agreed[photos == 0], balance.offsets[0])
    balanced = (colour + np.float32(DARK)) * cv2.resize(gain, colour.shape[1::-1]) + np.float32(0.5 - DARK)
    return np.clip(balanced, 0, 255).astype(np.uint8)


def _look_up(view: PinholeView, tones: Singles, p_in_enu_m: AnyArray) -> AnyArray:
    """The tones (n, 4) of points; their weight is 0 outside the view."""
    pixels = np.nan_to_num(view.project(p_in_enu_m)[0], nan=-1.0)
    cells = (pixels + 0.5) * tones.shape[1::-1] / (view.pinhole.width, view.pinhole.height) - 0.5
    u, v = cells.T[:, None].astype(np.float32)
    found = cv2.remap(tones, u, v, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)[0]
    found[:, 3] *= view.pinhole.contains(pixels)
    return found
