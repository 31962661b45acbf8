"""Several steps of the library in one call, for tests and benchmarks that need no stage around them."""

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from epitransfer.pipeline.core.geodesy.enu import AUTO_DATUM
from epitransfer.pipeline.core.geodesy.vertical_datums import GeoidSetting
from epitransfer.pipeline.core.geometry.arrays import Bools, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import MarkAssignment, MarkFile, assign_marks
from epitransfer.pipeline.ingest.georeferencing.ingest_tables import IngestTables, select_logged_records, tabulate_log
from epitransfer.pipeline.ingest.georeferencing.located_photos import locate_photos
from epitransfer.pipeline.inputs.readers.bags.bag_sensor_data import (
    encode_image_message,
    read_image_messages,
    skip_damaged_image,
)
from epitransfer.pipeline.inputs.readers.flight_log import Nanoseconds, nearest_index
from epitransfer.pipeline.inputs.readers.photos.calibration_files import parse_stated_camera
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from epitransfer.pipeline.inputs.readers.photos.pose_accuracy import LoggedSigmas
from epitransfer.pipeline.inputs.readers.photos.video import decode_frames, index_video
from epitransfer.pipeline.refine.flight.bundle_adjustment import AdjustmentInputs, adjust_flight
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS
from epitransfer.pipeline.score.cloud_comparison import CloudSums, NearbyReturns, _compare, fit_nearby_surfaces


def parse_calibration(data: bytes, where: str = "") -> Camera:
    """The camera of the images that a calibration file describes, without repairs."""
    return parse_stated_camera(data, where).image_camera()


def refine_flight(log, tracks, near, *, run=map, options=DEFAULT_OPTIONS, **inputs):
    """`adjust_flight`, with the fields of `AdjustmentInputs` as arguments."""
    return adjust_flight(AdjustmentInputs(log, tracks, near, **inputs), options, run)


def compare_with_reference(
    points_in_enu_m: Floats,
    own: Bools,
    reference_in_enu_m: Floats,
    seen_in_enu_m: Floats,
    spacing_m: float,
    *,
    from_above: bool,
) -> CloudSums:
    """The sums of one shard of frames.

    `points_in_enu_m` and `reference_in_enu_m` are all fused points and returns near the frames; `own` marks the points
    of this shard. `seen_in_enu_m` are the returns that its frames see, and may contain duplicates.
    """
    near = NearbyReturns(reference_in_enu_m, spacing_m, None, math.inf)
    surface = fit_nearby_surfaces(points_in_enu_m[own], near)
    return _compare(points_in_enu_m, own, surface, near, seen_in_enu_m, from_above=from_above)


def build_tables(
    records: Sequence[PhotoRecord],
    marks: Sequence[MarkFile],
    *,
    root: str,
    height_datum: str,
    geoid: GeoidSetting,
    clock_offset_s: float = 0.0,
    local_sigmas: LoggedSigmas | None = None,
    log_clocks: Sequence[Mapping[str, Any]] = (),
    assignment: MarkAssignment | None = None,
    position_datum: str = AUTO_DATUM,
    position_epoch: float | None = None,
    as_read: Sequence[PhotoRecord] = (),
) -> IngestTables:
    """Builds the tables from photos, their exposure marks and the clocks of the logs; `as_read` has their tags."""
    located = locate_photos(
        records,
        assignment or assign_marks(records, marks, clock_offset_s),
        root=root,
        height_datum=height_datum,
        geoid=geoid,
        clock_offset_s=clock_offset_s,
        local_sigmas=local_sigmas,
        position_datum=position_datum,
        position_epoch=position_epoch,
    )
    return tabulate_log(located, select_logged_records(records, as_read), marks, root, clock_offset_s, log_clocks)


def read_images(
    location: str, stream: str, times_ns: Collection[int], more: Sequence[str] = ()
) -> Iterator[tuple[int, bytes, str]]:
    """Yields the images of a topic at the given times, in the order of the bag: time, file content and suffix.

    JPEG and PNG are copied unchanged; raw images become PNG, and video frames JPEG. Damaged images are skipped.
    `more` is as in `open_bag`.
    """
    for _, time_ns, message in read_image_messages(location, {stream: times_ns}, more):
        with skip_damaged_image(f"{location} {stream}"):
            yield time_ns, *encode_image_message(message)


def read_frames(location: str, times_ns: Sequence[int] | Nanoseconds) -> Iterator[tuple[int, bytes, str]]:
    """Yields the frames nearest to times after the first one: time, PNG and suffix. Damaged frames are skipped."""
    images, _, index = index_video(location)
    numbers = nearest_index(images.time_ns, np.asarray(times_ns, np.int64)).tolist()
    for number, frame in decode_frames(location, numbers, index):
        yield int(images.time_ns[number]), *frame.encode(lossless=True)
