"""Reference depths of a frame, from LiDAR returns or depth images."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import accumulate, pairwise
from pathlib import Path

import numpy as np
import pyarrow.compute as pc
import pyarrow.parquet as pq
from scipy import ndimage

from pipeline.engine.errors import EmptyResultError, InputError, MissingInformationError, UsageError, run_checks
from pipeline.engine.facts import IngestFacts, Json
from pipeline.engine.work import Work
from pipeline.evaluation.lidar_depth import (
    AERIAL_SPREAD,
    CLOSE_RANGE_SPREAD,
    HeightField,
    ReferenceDepths,
    SurfaceSamples,
    VisibleReturns,
    ground_spacing_m,
    is_occluded,
    reference_depth,
    surface_spacing_m,
    visible_returns,
)
from pipeline.evaluation.lidar_store import LidarSurvey, ReturnStore, store_returns
from pipeline.flight import numpy_column, numpy_columns
from pipeline.geodesy.crs import CrsTransform, height_datum_hint
from pipeline.geodesy.enu import LOCAL_WORLD, EnuFrame
from pipeline.geodesy.map_datum import MapDatum, frame_at
from pipeline.geodesy.vertical_datums import (
    ELLIPSOIDAL,
    UNCONVERTIBLE,
    UNKNOWN,
    Geoid,
    describe_heights,
    is_orthometric,
)
from pipeline.geometry.arrays import AnyArray, Bools, Floats, Ints
from pipeline.geometry.cameras import Camera
from pipeline.geometry.poses import CameraPose
from pipeline.readers.files import find_remote_tiles, find_tiles
from pipeline.readers.lidar.depth_images import read_depth_image
from pipeline.readers.lidar.height_rasters import read_height_tile
from pipeline.readers.lidar.tile_sets import read_tile_set
from pipeline.readers.lidar.tiles import LidarTile


@dataclass(frozen=True, slots=True)
class FrameView:
    """A frame to be scored."""

    frame_id: str
    camera: Camera
    pose: CameraPose
    covariance: Floats  # (6, 6) covariance of the pose: rotation (rad) and position (m), ENU


@dataclass(frozen=True, slots=True)
class LidarReference:
    """Returns of tiles or of the run's own sweeps; sent to other processes."""

    returns: ReturnStore  # returns near the flight, in the local frame
    from_above: bool  # whether they come from an aerial survey
    max_range_m: float  # largest distance from the camera that is scored
    margin_m: float  # largest later shift of the returns
    per_photo: bool = False  # whether a photo sees only the scan of its name, so that moving things are in their place

    def near_frames(self, frames: Sequence[FrameView]) -> NearbyReturns:
        """The returns near some frames; memory depends on these frames, not on the size of the flight."""
        if self.per_photo:
            scans = [self.returns.of_tile(frame.frame_id) for frame in frames]
            ends = pairwise(accumulate(map(len, scans), initial=0))
            rows = {frame.frame_id: slice(*span) for frame, span in zip(frames, ends, strict=True)}
            largest = max(scans, key=len)
            spacing = surface_spacing_m(largest) if len(largest) else np.nan
            return NearbyReturns(np.concatenate(scans), spacing, None, self.max_range_m, rows)
        centres = np.array([frame.pose.centre for frame in frames])
        returns, classes = self.returns.read_near(centres, self.max_range_m + self.margin_m)
        spacing, field = np.nan, None
        if len(returns) and self.from_above:
            spacing = ground_spacing_m(returns)
            field = HeightField.from_points(returns, spacing)
        elif len(returns):
            spacing = surface_spacing_m(returns)
        return NearbyReturns(returns, spacing, field, self.max_range_m, classes=classes)


@dataclass(frozen=True, slots=True)
class NearbyReturns:
    """The returns near some frames."""

    returns: Floats  # (n, 3) ENU, m
    spacing_m: float
    field: HeightField | None  # height field of the returns, if they come from an aerial survey
    max_range_m: float  # largest distance from the camera that is scored
    scan_rows: Mapping[str, slice] | None = None  # the returns of each frame, if each has its own scan
    classes: AnyArray | None = None  # (n,) those of the tiles; 0 for a raster

    def shifted(self, translation_m: Floats) -> NearbyReturns:
        """The returns shifted by (3,) ENU m."""
        field = None if self.field is None else self.field.shifted(translation_m)
        return replace(self, returns=self.returns + translation_m, field=field)

    def seen_by(self, frame: FrameView) -> FrameReturns:
        """The returns that a frame sees."""
        rows = slice(0, None) if self.scan_rows is None else self.scan_rows[frame.frame_id]
        near = (self.returns[rows], self.field, self.spacing_m, self.max_range_m)
        visible = visible_returns(frame.camera, frame.pose, *near)
        return FrameReturns(frame, self, replace(visible, index=visible.index + rows.start))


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
        camera, pose, field, most = self.frame.camera, self.frame.pose, self.near.field, self.near.max_range_m
        # A feature may be matched in several pairs; compute its reference once.
        distinct, back = np.unique(pixels, axis=0, return_inverse=True)
        rays = camera.rays(distinct)
        found = reference_depth(camera, distinct, self.visible, CLOSE_RANGE_SPREAD if field is None else AERIAL_SPREAD)
        valid = found.valid & (found.depth_m * np.linalg.norm(rays, axis=1) <= most)
        if field is not None:
            # With few returns on a wall or pole, the plane may come from the background. The height field shows this.
            points = pose.centre + (found.depth_m[:, None] * rays)[valid] @ pose.rotation.T
            valid[valid] = ~is_occluded(pose.centre, points, field, most)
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


def check_lidar(
    lidar: str | tuple[str, ...] | None, height_datum: str | None, facts: IngestFacts | Json, crs: str | None = None
) -> None:
    """Raises the errors of `load_lidar_reference` about the tiles before the run starts."""
    if lidar is None:
        if not IngestFacts.of(facts).sweep_points:
            raise missing_reference_error()
        return
    run_checks(
        lambda: None if is_local(facts) else check_datums([MapDatum.from_facts(facts).frame_heights]),
        lambda: _read_local_tiles(lidar, height_datum, crs, local=is_local(facts)),
        lambda: find_remote_tiles(lidar),
    )


def check_lidar_transforms(
    lidar: str | tuple[str, ...] | None,
    height_datum: str | None,
    facts: IngestFacts | Json,
    geoid: float | str | None,
    crs: str | None = None,
) -> None:
    """As `check_lidar`; also checks that the tiles can be converted to the local frame, which may need a geoid."""
    check_lidar(lidar, height_datum, facts, crs)
    if lidar is not None and (origin := IngestFacts.of(facts).origin):
        tiles = _read_local_tiles(lidar, height_datum, crs, local=False)
        LidarSurvey(tiles, frame_at(origin), geoid, MapDatum.from_facts(facts).frame_heights).transforms()


def _read_local_tiles(
    lidar: str | tuple[str, ...], height_datum: str | None, crs: str | None, *, local: bool
) -> tuple[LidarTile, ...]:
    read = partial(read_height_tile, height_datum=height_datum, local=local, crs=crs)
    return read_tile_set(find_tiles(lidar), read, lidar).tiles


def is_local(facts: IngestFacts | Json) -> bool:
    """Whether the run has a local frame without a position on earth."""
    return IngestFacts.of(facts).world == LOCAL_WORLD


def check_datums(datums: Sequence[str]) -> None:
    """Raises an error unless the flight has one height datum, which can be compared with that of LiDAR."""
    if len(datums) != 1 or datums[0] in UNCONVERTIBLE:
        raise MissingInformationError(
            "E-SCORE-02", "the flight's heights cannot be compared with LiDAR heights", where="[score]",
            found=", ".join(map(describe_heights, datums)) or "no usable photo",
            expected="a known height datum, such as ellipsoidal, egm96, egm2008 or navd88",
            hint=height_datum_hint(datums[0] if datums else UNKNOWN),
        )  # fmt: skip


def build_lidar_reference(
    work: Work, survey: LidarSurvey, views: Sequence[FrameView], max_range_m: float, margin_m: float
) -> tuple[LidarReference, LidarSurvey]:
    """The reference from the returns of a survey, and its tiles near the flight."""
    centres = np.array([view.pose.centre for view in views])
    near = replace(survey, tiles=survey.overlapping(centres, max_range_m + margin_m))
    if not near.tiles:
        raise _no_overlap_error(survey, centres, max_range_m)
    focal_px = max(view.camera.focal_px for view in views)
    store = store_returns(work, near, centres, max_range_m + margin_m, work.scratch / "returns", focal_px)
    per_photo = not near.from_above and {view.frame_id for view in views} <= set(store.tile_names)
    return LidarReference(store, near.from_above, max_range_m, margin_m, per_photo), near


def missing_reference_error() -> UsageError:
    """The error of a run that has neither tiles nor sweeps."""
    return UsageError(
        "E-SCORE-06", "no reference data to compare the depths with", where="score.lidar",
        found="no LiDAR tiles, and no LiDAR scans in the run",
        expected="LiDAR tiles, depth images (score.depth_images), or a ROS bag with LiDAR scans",
        hint="--set score.lidar=FOLDER; if you have no reference data, remove the section [score] from the workflow",
    )  # fmt: skip


def _no_overlap_error(survey: LidarSurvey, centres_in_enu_m: Floats, max_range_m: float) -> EmptyResultError:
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
        expected=f"within {max_range_m:g} m of the cameras: {_format_extent(survey.frame, flight)}",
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


# Smaller differences may be errors of the positions or the depths.
_LEAST_M, _LEAST_SHARE = 5.0, 0.1
# How well a geoid must explain the difference: barometers and GNSS are some metres off.
_EXPLAINED_M = 4.0
_MOST_ROWS = 100_000
_COLUMNS = ["frame_id", "u", "v", "depth_m", "reference_m"]


def compare_heights(
    work: Work, survey: LidarSurvey, views: Sequence[FrameView], pixels: Path, facts: IngestFacts
) -> None:
    """Raises an error if a wrong height datum separates the points from LiDAR; warns about other differences.

    `facts` come from `with_map_datum`.
    """
    above_m, height_m = median_height_difference(views, pixels)
    if survey.frame is None or abs(above_m) < max(_LEAST_M, _LEAST_SHARE * height_m):
        return
    found = f"the points lie {abs(above_m):.1f} m {'above' if above_m > 0.0 else 'below'} the LiDAR (median)"
    if facts.map_datum:
        work.warn(f"{found}; the scores include this difference. Check the height datums of map and LiDAR")
        return
    for transform in survey.transforms().values():
        if not isinstance(transform, CrsTransform) or not is_orthometric(transform.crs_datum):
            continue
        geoid = Geoid.from_setting(survey.geoid, transform.crs_datum)
        undulation_m = float(geoid.undulation(survey.frame.latitude_deg, survey.frame.longitude_deg))
        for datum, expected_m in ((transform.crs_datum, -undulation_m), (ELLIPSOIDAL, undulation_m)):
            if abs(undulation_m) >= _LEAST_M and abs(above_m - expected_m) <= _EXPLAINED_M:
                raise MissingInformationError(
                    "E-SCORE-08", "the height datum of the photos is probably wrong",
                    where="ingest.height_datum", found=f"{found}, and the geoid height is {undulation_m:.1f} m",
                    expected="points on the LiDAR surface", hint=f"--set ingest.height_datum={datum}",
                )  # fmt: skip
    work.warn(f"{found}; the scores include this difference. Check ingest.height_datum, or add score.control_points")


def median_height_difference(views: Sequence[FrameView], pixels: Path) -> tuple[float, float]:
    """How far the points lie above the reference, and the cameras above the points, m; medians, 0 without points."""
    table = pq.read_table(pixels, columns=_COLUMNS, filters=pc.field("kept"))
    table = table.take(np.arange(0, table.num_rows, table.num_rows // _MOST_ROWS + 1))
    names, frame_of = np.unique(numpy_column(table, "frame_id").astype(str), return_inverse=True)
    uv, (depth, reference) = numpy_columns(table, ("u", "v")), numpy_columns(table, ("depth_m", "reference_m")).T
    by_name = {view.frame_id: view for view in views}
    # Height lost per metre of depth.
    drop = np.zeros(table.num_rows)
    for number, name in enumerate(names.tolist()):
        rows, view = frame_of == number, by_name[name]
        drop[rows] = -(view.camera.rays(uv[rows]) @ view.pose.rotation[2])
    above = (reference - depth) * drop
    if not np.isfinite(above).any():
        return 0.0, 0.0
    return float(np.nanmedian(above)), float(np.nanmedian(depth * drop))
