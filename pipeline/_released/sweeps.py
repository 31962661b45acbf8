"""Places all sweeps of bags at once."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from pipeline.engine.errors import MissingInformationError
from pipeline.engine.work import Work
from pipeline.geodesy.enu import EnuFrame
from pipeline.georeferencing.camera_pose import sensor_poses
from pipeline.georeferencing.lidar_sweeps import shift_clock, write_sweeps
from pipeline.georeferencing.log_sources import LogSource
from pipeline.georeferencing.log_streams import Mount
from pipeline.readers.bags.bag_sensor_data import read_sweeps


def extract_sweeps(
    work: Work,
    folder: Path,
    sources: Sequence[LogSource],
    origin: EnuFrame | None,
    mount: Mount | None,
    clock_offset_s: float,
) -> int:
    """Writes the LiDAR sweeps of bags as tiles into a folder; returns the number of points."""
    written = 0
    for number, source in enumerate(sources):
        log = source.streams.log
        if source.images is None or not log.sweeps or source.streams.track is None:
            continue
        stream = (source.rig.lidar if source.rig else None) or max(log.sweeps, key=lambda sweeps: sweeps.points)
        try:
            poses = sensor_poses(source.streams, stream, mount, origin)
        except MissingInformationError as error:
            # The output points do not need the sweeps. Without them, `score` reports that it has no reference.
            work.warn(f"LiDAR scans of {stream.stream} are skipped: {error.message}. What to do: {error.hint}")
            continue
        sweeps = read_sweeps(log.location, stream.stream, log.time_base.epoch, source.more)
        written += write_sweeps(sweeps, shift_clock(poses, clock_offset_s), folder / f"bag-{number:02d}")
    return written
