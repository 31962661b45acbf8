"""Reference depths of a frame, from LiDAR returns or depth images."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date
from functools import cached_property, partial
from itertools import accumulate, pairwise

import numpy as np
from scipy import ndimage
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.errors import (
    EmptyResultError,
    InputError,
    MissingInformationError,
    UsageError,
    run_checks,
)
from epitransfer.pipeline.core.facts import HeightModel, IngestFacts, Json, require
from epitransfer.pipeline.core.geodesy.crs import height_datum_hint
from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD, EnuFrame
from epitransfer.pipeline.core.geodesy.map_datum import frame_at
from epitransfer.pipeline.core.geodesy.vertical_datums import (
    UNCONVERTIBLE,
    UNKNOWN,
    describe_heights,
)
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.planes import fit_normals, measure_noise
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.readers.archives import is_packed
from epitransfer.pipeline.inputs.readers.files import find_remote_tiles, find_tiles
from epitransfer.pipeline.inputs.readers.lidar.depth_images import read_depth_image
from epitransfer.pipeline.inputs.readers.lidar.kept_returns import KeptReturns
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import read_stated_tile, read_tile_set
from epitransfer.pipeline.refine.control.limits import OUTLIER_SIGMAS
from epitransfer.pipeline.refine.control.reference_surface import N_NEAR
from epitransfer.pipeline.refine.control.surface_shift import SAMPLE_POINTS, SEARCH_M
from epitransfer.pipeline.refine.control.surface_tree import SurfaceTree
from epitransfer.pipeline.score.lidar_depth import (
    CLOSE_RANGE_SPREAD,
    HeightField,
    ReferenceDepths,
    SurfaceSamples,
    VisibleReturns,
    ground_spacing_m,
    is_beside_edge,
    is_occluded,
    project_into_image,
    reference_depth,
    surface_spacing_m,
    trace_depths,
    visible_returns,
)
from epitransfer.pipeline.score.lidar_store import MOST_RETURNS, LidarSurvey, ReturnStore, store_returns
from epitransfer.pipeline.score.surveys import (
    SWAPPED_AXES,
    choose_height_model,
    choose_survey,
    connect_heights,
    list_swapped,
    select_near,
)

_RIM_SHARE = 0.2  # of the distance of the scene
_FEWEST_FRAMES = 16  # fewer frames see hardly fewer returns
_MOST_PROJECTED = 40_000  # returns; they give a share to 0.5 %, and each frame thousands of pixels


@dataclass(frozen=True, slots=True)
class FrameView:
    """A frame to be scored."""

    frame_id: str
    camera: Camera
    pose: CameraPose
    covariance: Floats  # (6, 6) covariance of the pose: rotation (rad) and position (m), ENU


@dataclass(frozen=True, slots=True)
class MapArea:
    """Where the depths of a run lie."""

    places: Mapping[str, Floats]  # by frame, some of its points (k, 3), ENU m; each of the others is near one
    distance_m: float  # of the usual point from its camera
    nearest_m: float  # of the nearest ones

    @property
    def reach_m(self) -> float:
        """The width of a rim that holds the map, even if that lies a little aside."""
        return max(SEARCH_M, _RIM_SHARE * self.distance_m)

    def list_places(self, frames: Sequence[FrameView]) -> Floats:
        """(n, 3) those of some frames."""
        return np.concatenate([self.places.get(frame.frame_id, np.zeros((0, 3))) for frame in frames])


@dataclass(frozen=True, slots=True)
class LidarReference:
    """Returns of tiles or of the run's own sweeps; sent to other processes."""

    returns: ReturnStore  # returns near the flight, in the local frame
    from_above: bool  # whether they come from an aerial survey
    max_range_m: float  # largest distance from the camera that is scored
    margin_m: float  # largest later shift of the returns
    per_photo: bool = False  # whether a photo sees only the scan of its name, so that moving things are in their place
    area: MapArea | None = None  # without it, all returns in range of the cameras are read

    def raised(self, up_m: float) -> LidarReference:
        """The same returns with another zero of their heights."""
        return replace(self, returns=replace(self.returns, raised_m=up_m))

    def read_under(self, frames: Sequence[FrameView], most: int = MOST_RETURNS) -> tuple[Floats, AnyArray]:
        """The returns (n, 3) that some frames may see, and their classes (n,)."""
        read = self.returns.read_cells if self.area else self.returns.read_near
        return read(*_find_extent(frames, self.area, self.max_range_m, self.margin_m), most)

    def split_frames(self, frames: Sequence[FrameView], most: int) -> list[Sequence[FrameView]]:
        """Groups of up to `most` neighbouring frames. Each is as large as the memory allows, since it has one index."""
        count = self.returns.count_near(*_find_extent(frames, self.area, self.max_range_m, self.margin_m))
        if len(frames) <= most and (count <= MOST_RETURNS or len(frames) <= _FEWEST_FRAMES):
            return [frames]
        axis = np.argmax(np.ptp([frame.pose.centre[:2] for frame in frames], axis=0))
        frames = sorted(frames, key=lambda frame: frame.pose.centre[axis])
        half = len(frames) // 2
        return self.split_frames(frames[:half], most) + self.split_frames(frames[half:], most)

    def near_frames(self, frames: Sequence[FrameView]) -> NearbyReturns:
        """The returns near some frames; memory depends on these frames, not on the size of the flight."""
        if self.per_photo:
            scans = [self.returns.of_tile(frame.frame_id) for frame in frames]
            ends = pairwise(accumulate(map(len, scans), initial=0))
            rows = {frame.frame_id: slice(*span) for frame, span in zip(frames, ends, strict=True)}
            largest = max(scans, key=len)
            spacing = surface_spacing_m(largest) if len(largest) else np.nan
            return NearbyReturns(np.concatenate(scans), spacing, None, self.max_range_m, rows)
        returns, classes = self.read_under(frames)
        spacing, field = np.nan, None
        if len(returns) and self.from_above:
            spacing = ground_spacing_m(returns)
            field = HeightField.from_points(returns, spacing)
        elif len(returns):
            spacing = surface_spacing_m(returns)
        return NearbyReturns(returns, spacing, field, self.max_range_m, classes=classes)


def _find_extent(
    frames: Sequence[FrameView], area: MapArea | None, max_range_m: float, margin_m: float
) -> tuple[Floats, float]:
    """Places (n, 3), and the distance from them within which the frames may see returns."""
    if area is None:
        return np.array([frame.pose.centre for frame in frames]), max_range_m + margin_m
    return area.list_places(frames), area.reach_m + margin_m


def build_tree(returns: Floats, kind: type[cKDTree] = cKDTree) -> cKDTree:
    """Returns far outnumber the points that search them, so a quick build matters most."""
    return kind(returns, leafsize=32, balanced_tree=False, compact_nodes=False)


def measure_roughness(tree: cKDTree) -> float:
    """The scatter about a plane, m, that the noise of the returns in a tree explains."""
    _, near = tree.query(tree.data[:: 1 + tree.n // SAMPLE_POINTS], [*range(1, min(tree.n, N_NEAR) + 1)])
    variance = fit_normals(tree.data[near])[2][:, 0] * N_NEAR / (N_NEAR - 3)
    return OUTLIER_SIGMAS * measure_noise(np.sqrt(variance))


@dataclass(frozen=True)
class NearbyReturns:
    """The returns near some frames, with the indexes that all of these share."""

    returns: Floats  # (n, 3) ENU, m
    spacing_m: float
    field: HeightField | None  # height field of the returns, if they come from an aerial survey
    max_range_m: float  # largest distance from the camera that is scored
    scan_rows: Mapping[str, slice] | None = None  # the returns of each frame, if each has its own scan
    classes: AnyArray | None = None  # (n,) those of the tiles; 0 for a raster

    @cached_property
    def tree(self) -> cKDTree:
        """Of the returns."""
        return build_tree(self.returns, cKDTree if self.field is None else SurfaceTree)

    @cached_property
    def plan_tree(self) -> cKDTree:
        """Of their places in the plan."""
        return build_tree(self.returns[:, :2], SurfaceTree)

    @cached_property
    def rough_m(self) -> float:
        """See `measure_roughness`."""
        return measure_roughness(self.tree)

    @cached_property
    def _widened(self) -> HeightField:
        return require(self.field).widened()

    @cached_property
    def _sample(self) -> tuple[Ints, Floats]:
        """The rows of some returns from everywhere, and these returns."""
        rows = np.flatnonzero(np.random.default_rng(0).random(len(self.returns)) < _MOST_PROJECTED / len(self.returns))
        return rows, self.returns[rows]

    def shifted(self, translation_m: Floats) -> NearbyReturns:
        """The returns shifted by (3,) ENU m."""
        field = None if self.field is None else self.field.shifted(translation_m)
        return replace(self, returns=self.returns + translation_m, field=field)

    def seen_by(self, frame: FrameView) -> FrameReturns:
        """The returns that a frame sees; of a large aerial survey, only a random sample."""
        if self.field is not None:
            sample, returns = self._sample
            index, pixels, depth_m = project_into_image(frame.camera, frame.pose, returns, self.max_range_m)
            seen = ~is_occluded(frame.pose.centre, returns[index], self.field, self.max_range_m)
            footprint = frame.camera.focal_px * self.spacing_m / depth_m[seen]
            return FrameReturns(
                frame, self, VisibleReturns(sample[index[seen]], pixels[seen], depth_m[seen], footprint)
            )
        rows = slice(0, None) if self.scan_rows is None else self.scan_rows[frame.frame_id]
        near = (self.returns[rows], self.field, self.spacing_m, self.max_range_m)
        visible = visible_returns(frame.camera, frame.pose, *near)
        return FrameReturns(frame, self, replace(visible, index=visible.index + rows.start))

    def trace(self, frame: FrameView, rays: Floats) -> ReferenceDepths:
        """The depths at which rays (n, 3) of a frame meet an aerial survey."""
        field, centre = require(self.field), frame.pose.centre
        in_enu = rays @ frame.pose.rotation.T
        met_m = field.cast(centre, in_enu, self.max_range_m / np.linalg.norm(rays, axis=1))
        found = trace_depths(frame.camera, frame.pose, rays, met_m, self.tree, self.spacing_m, self.rough_m)
        points = centre + (found.depth_m[:, None] * in_enu)[found.valid]
        # With few returns on a wall or pole, the plane may come from the background. The height field shows this.
        is_hidden = is_occluded(centre, points, field, self.max_range_m)
        found.valid[np.flatnonzero(found.valid)] = ~is_hidden & ~is_beside_edge(centre, points, self._widened)
        return found


@dataclass(frozen=True, slots=True)
class FrameReturns:
    """The returns that a frame sees."""

    frame: FrameView
    near: NearbyReturns
    visible: VisibleReturns

    @property
    def pixels(self) -> Floats:
        """(k, 2) pixels of the returns."""
        return self.visible.pixels

    @property
    def depth_m(self) -> Floats:
        """(k,) depths of the returns."""
        return self.visible.depth_m

    def depths_at(self, pixels: Floats) -> ReferenceDepths:
        """Reference depths from planes through the nearest returns."""
        # A feature may be matched in several pairs; compute its reference once.
        _, first, back = np.unique(pixels[:, 0] + 1j * pixels[:, 1], return_index=True, return_inverse=True)
        rays = self.frame.camera.rays(pixels[first])
        if self.near.field is None:
            found = reference_depth(self.frame.camera, pixels[first], self.visible, CLOSE_RANGE_SPREAD)
        else:
            found = self.near.trace(self.frame, rays)
        valid = found.valid & (found.depth_m * np.linalg.norm(rays, axis=1) <= self.near.max_range_m)
        return replace(found, valid=valid).select(back.ravel())

    def pose_sigma(self, pixels: Floats, reference: ReferenceDepths) -> Floats:
        """(n,) sigma of the reference depth from the pose error, m.

        The local plane is N . p = 1 in the camera frame, and the depth along a ray v is s = 1 / (N . v). A shift e of
        the camera changes it by -s N . e, a rotation t by s^2 t . (N x v).
        """
        v = self.frame.camera.rays(pixels)
        normal = reference.planes(self.frame.camera, pixels)
        s = reference.depth_m[:, None]
        in_enu = self.frame.pose.rotation.T
        jacobian = np.concatenate([(s**2 * np.cross(normal, v)) @ in_enu, (-s * normal) @ in_enu], axis=1)
        return np.sqrt(np.einsum("ni,ij,nj->n", jacobian, self.frame.covariance, jacobian))


# Offer one measurement per square of this many pixels across; neighbouring depths are almost equal.
_STEP = 4


@dataclass(frozen=True, slots=True)
class DepthImages:
    """The depth images of a run."""

    images: Mapping[str, str]  # path or URL by frame_id
    units_per_metre: float
    max_range_m: float  # largest distance from the camera that is scored

    def near_frames(self, frames: Sequence[FrameView]) -> DepthImages:
        """The same images; they are read frame by frame."""
        del frames
        return self

    def seen_by(self, frame: FrameView) -> FrameDepthImage:
        """Reads the depth image of a frame."""
        camera, location = frame.camera, self.images.get(frame.frame_id)
        if location is None:
            return FrameDepthImage(camera, np.full((1, 1), np.nan), self.max_range_m)
        depth = read_depth_image(location, self.units_per_metre)
        height, width = depth.shape
        if abs(width * camera.height - height * camera.width) > max(camera.width, camera.height):
            raise InputError(
                "E-DEPTH-13", "a depth image and its photo have different aspect ratios", where=location,
                found=f"{width} x {height}",
                expected=f"the aspect ratio of {frame.frame_id}, {camera.width} x {camera.height}",
                hint="use depth images that are aligned with the photos pixel by pixel",
            )  # fmt: skip
        return FrameDepthImage(camera, depth, self.max_range_m)


@dataclass(frozen=True)
class FrameDepthImage:
    """The depth image of one frame: dense, or sparse as from a laser scanner."""

    camera: Camera
    image_m: Floats  # (h, w) depths along the optical axis; NaN for none
    max_range_m: float  # largest distance from the camera that is scored

    @property
    def pixels(self) -> Floats:
        """(k, 2) measured pixels, in the photo."""
        return self._in_photo(*self._measured)

    @property
    def depth_m(self) -> Floats:
        """(k,) measured depths."""
        return self.image_m[self._measured]

    def depths_at(self, pixels: Floats) -> ReferenceDepths:
        """Reference depths from planes through the nearest measurements."""
        found = self._samples.at(pixels)
        in_range = found.depth_m * np.linalg.norm(self.camera.rays(pixels), axis=1) <= self.max_range_m
        return replace(found, valid=found.valid & in_range)

    def pose_sigma(self, pixels: Floats, reference: ReferenceDepths) -> Floats:
        """(n,) zeros: the depth image moves with the camera."""
        del reference
        return np.zeros(len(pixels))

    @cached_property
    def _measured(self) -> tuple[Ints, Ints]:
        return _one_per_cell(np.isfinite(self.image_m), _STEP)

    @cached_property
    def _samples(self) -> SurfaceSamples:
        measured = np.isfinite(self.image_m)
        gap_px = _gap_px(measured)
        # The nearest returns of a scanner with few lines are all on one line, which gives no plane. So thin the lines.
        rows, columns = _one_per_cell(measured, max(int(gap_px / 2.0), 1))
        pixels = self._in_photo(rows, columns)
        spacing = np.full(len(rows), gap_px / self._scale().min())
        return SurfaceSamples(self.camera, pixels, self.image_m[rows, columns], spacing, CLOSE_RANGE_SPREAD)

    def _scale(self) -> Floats:
        """Pixels of the depth image per pixel of the photo."""
        height, width = self.image_m.shape
        return np.array([width / self.camera.width, height / self.camera.height])

    def _in_photo(self, rows: Ints, columns: Ints) -> Floats:
        return (np.column_stack([columns, rows]) + 0.5) / self._scale() - 0.5


def _one_per_cell(measured: Bools, cell_px: int) -> tuple[Ints, Ints]:
    """Row and column of the first measured pixel (h, w) in each square of a grid."""
    rows, columns = np.nonzero(measured)
    first = np.unique(rows // cell_px * measured.shape[1] + columns // cell_px, return_index=True)[1]
    return rows[first], columns[first]


def _gap_px(measured: Bools) -> float:
    """The usual width of the gaps between measured pixels (h, w), such as that between scan lines; 1 if dense."""
    if measured.all() or not measured.any():
        return 1.0
    distance, nearest = ndimage.distance_transform_edt(~measured, return_indices=True)
    # The farthest pixel that a measurement is nearest to lies in the middle of a gap.
    farthest = np.zeros(measured.size)
    np.maximum.at(farthest, (nearest[0] * measured.shape[1] + nearest[1]).ravel(), distance.ravel())
    return max(2.0 * float(np.median(farthest[measured.ravel()])), 1.0)


FrameReference = FrameReturns | FrameDepthImage
"""The reference as seen by one frame."""


def check_lidar_transforms(
    lidar: str | tuple[str, ...] | None,
    height_datum: str | None,
    facts: IngestFacts | Json,
    geoid: float | str | None,
    crs: str | None = None,
) -> None:
    """Raises the errors of `load_lidar_reference` about the tiles and their conversion before the run starts."""
    if lidar is None:
        if not (IngestFacts.of(facts).sweep_points or IngestFacts.of(facts).depth_images):
            raise missing_reference_error()
        return
    run_checks(
        lambda: _check_local_tiles(lidar, height_datum, IngestFacts.of(facts), geoid, crs),
        lambda: find_remote_tiles(lidar),
    )


def _check_local_tiles(
    lidar: str | tuple[str, ...],
    height_datum: str | None,
    facts: IngestFacts,
    geoid: float | str | None,
    crs: str | None,
) -> None:
    paths = find_tiles(lidar)
    # Archives are unpacked only when the stage runs.
    if any(map(is_packed, paths)):
        return
    read = partial(read_stated_tile, height_datum=height_datum, local=is_local(facts), crs=crs)
    tiles = read_tile_set(paths, read, lidar).tiles
    if facts.origin:
        LidarSurvey(tiles, frame_at(facts.origin), geoid, keeps_heights=True).transforms()


def is_local(facts: IngestFacts | Json) -> bool:
    """Whether the run has a local frame without a position on earth."""
    return IngestFacts.of(facts).world == LOCAL_WORLD


def check_datums(datums: Sequence[str]) -> None:
    """Raises an error unless the flight has one height datum, which can be compared with that of a survey."""
    if len(datums) != 1 or datums[0] in UNCONVERTIBLE:
        raise MissingInformationError(
            "E-SCORE-02", "the flight's heights cannot be compared with surveyed heights", where="[score]",
            found=", ".join(map(describe_heights, datums)) or "no usable photo",
            expected="a known height datum, such as ellipsoidal, egm96, egm2008 or navd88",
            hint=height_datum_hint(datums[0] if datums else UNKNOWN),
        )  # fmt: skip


def build_lidar_reference(
    work: Work,
    survey: LidarSurvey,
    views: Sequence[FrameView],
    max_range_m: float,
    margin_m: float,
    area: MapArea | None = None,
    flown: date | None = None,
    kept: KeptReturns | None = None,
    kind: HeightModel | None = None,
) -> tuple[LidarReference, LidarSurvey]:
    """The reference from the returns of a survey, and its tiles at the map. `kind` is the stated one."""
    places, reach_m = _find_extent(views, area, max_range_m, margin_m)
    near = select_near(work, survey, places, reach_m)
    if not near.tiles:
        raise _no_overlap_error(survey, places, round(reach_m))
    if near.from_above:
        near = choose_height_model(work, near, places, kind)
        near = connect_heights(work, choose_survey(work, near, places, flown))
    focal_px = max(view.camera.focal_px for view in views)
    folder, nearest_m = work.scratch / "returns", area.nearest_m if area else 0.0
    store = store_returns(work, near, places, reach_m, folder, focal_px, nearest_m, kept)
    per_photo = not near.from_above and {view.frame_id for view in views} <= set(store.tile_names)
    return LidarReference(store, near.from_above, max_range_m, margin_m, per_photo, area), near


def missing_reference_error() -> UsageError:
    """The error of a run that has neither tiles nor sweeps."""
    return UsageError(
        "E-SCORE-06", "no reference data to compare the depths with", where="score.lidar",
        found="no LiDAR tiles, and no LiDAR scans in the run",
        expected="LiDAR tiles, depth images (score.depth_images), or a ROS bag with either",
        hint="--set score.lidar=FOLDER; if you have no reference data, remove the section [score] from the workflow",
    )  # fmt: skip


def _no_overlap_error(survey: LidarSurvey, centres_in_enu_m: Floats, max_range_m: float) -> EmptyResultError:
    if swapped := list_swapped(survey, centres_in_enu_m, max_range_m):
        return EmptyResultError(
            "E-SCORE-03", "the LiDAR tiles and the flight do not overlap", where=str(swapped[0].path),
            found="a tile with north before east", hint=SWAPPED_AXES,
        )  # fmt: skip
    transforms = survey.transforms()
    boxes = [
        transforms[tile.crs_wkt].enu_from_crs(np.array([tile.minimum, tile.maximum]))
        for tile in survey.tiles
        if tile.point_count
    ]
    flight = np.stack([centres_in_enu_m.min(axis=0) - max_range_m, centres_in_enu_m.max(axis=0) + max_range_m])
    check = "that they use the local coordinates of the poses" if survey.frame is None else "their CRS"
    return EmptyResultError(
        "E-SCORE-03", "the LiDAR tiles and the flight do not overlap", where=str(survey.tiles[0].path),
        found=f"LiDAR {_format_extent(survey.frame, np.concatenate(boxes)) if boxes else 'no returns'}",
        expected=f"within {max_range_m:g} m of the map: {_format_extent(survey.frame, flight)}",
        hint=f"set score.lidar to the tiles of the flight area, and check {check}",
    )  # fmt: skip


def _format_extent(frame: EnuFrame | None, corners_in_enu_m: Floats) -> str:
    if frame is None:
        (east, north, _), (east_end, north_end, _) = corners_in_enu_m.min(axis=0), corners_in_enu_m.max(axis=0)
        return f"east {east:.1f} .. {east_end:.1f} m, north {north:.1f} .. {north_end:.1f} m"
    latitude, longitude, _ = frame.geodetic_from_enu(corners_in_enu_m)
    return (
        f"latitude {np.min(latitude):.5f} .. {np.max(latitude):.5f}, "
        f"longitude {np.min(longitude):.5f} .. {np.max(longitude):.5f}"
    )
