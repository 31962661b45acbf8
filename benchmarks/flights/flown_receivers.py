"""Flown logs of a plain receiver: are the sigmas of the chosen positions true, and are their times?

    python -m benchmarks.flights.flown_receivers FOLDER

FOLDER has the .BIN files of Arrow-air/project-quiver at 467a8b4854, from docs/flight-test/PT1/assets/*/logs.
Most take off from one spot, whose mean height is the truth. The accelerometers give the true time.
"""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np
import pandas as pd
from pymavlink import DFReader
from scipy.ndimage import gaussian_filter1d

from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.rotations import ENU_FROM_NED
from epitransfer.pipeline.ingest.georeferencing.log_streams import LogStreams, select_streams
from epitransfer.pipeline.inputs.readers.flight_log import RTK_SIGMA_M, PositionStream
from epitransfer.pipeline.inputs.readers.interpolation import rotations_at
from epitransfer.pipeline.inputs.readers.log_formats import read_log

_SAME_SPOT_M = 4.0
# A shorter flight accelerates too little.
_LEAST_WAY_M = 8.0
_STEP_S, _SMOOTHED_S = 0.01, 0.3


def _read_accelerations(streams: LogStreams) -> tuple[Floats, Floats]:
    """Times (n,) s, and accelerations (n, 2) east and north."""
    reader = DFReader.DFReader_binary(streams.log.location)
    messages = iter(lambda: reader.recv_match(type="IMU"), None)
    rows = np.array([(one.TimeUS, one.AccX, one.AccY, one.AccZ) for one in messages if one.I == 0])
    body = ENU_FROM_NED @ rotations_at(streams.vehicle, 1000 * rows[:, 0].astype(np.int64))
    return rows[:, 0] / 1e6, np.nan_to_num(np.einsum("nij,nj->ni", body, rows[:, 1:])[:, :2])


def _level_m(stream: PositionStream) -> Floats:
    frame = EnuFrame(stream.latitude_deg[0], stream.longitude_deg[0], 0.0)
    return frame.enu_from_geodetic(stream.latitude_deg, stream.longitude_deg, 0.0)[:, :2]


def _measure_lag_ms(stream: PositionStream, time_s: Floats, accelerations: Floats) -> float:
    """By how much the positions are late: the shift at which their second derivative fits best."""
    grid_s = np.arange(time_s[0] + 2.0, time_s[-1] - 2.0, _STEP_S)

    def smooth(at_s: Floats, values: Floats) -> Floats:
        resampled = np.column_stack([np.interp(grid_s, at_s, axis) for axis in values.T])
        return gaussian_filter1d(resampled, _SMOOTHED_S / _STEP_S, axis=0)

    felt = smooth(time_s, accelerations)[1:-1]
    level_m = _level_m(stream)

    def residual(lag_ms: int) -> float:
        seen = np.diff(smooth(stream.time_ns / 1e9 - lag_ms / 1e3, level_m), 2, axis=0) / _STEP_S**2
        return float(np.var(seen - felt, axis=0).sum())

    return min(range(-200, 300, 2), key=residual)


def main(folder: Path) -> None:
    """Prints the figures."""
    starts, lags = [], []
    for path in sorted(folder.glob("*.BIN")):
        log = read_log(str(path))
        streams = select_streams(log)
        chosen = streams.positions
        starts.append({
            "day": streams.utc_datetime(int(chosen.time_ns[0])).date(),
            "latitude": chosen.latitude_deg[0],
            "longitude": chosen.longitude_deg[0],
            "height": chosen.amsl_m[0],
            "filter": log.positions[0].amsl_m[0],
            "sigma": chosen.sigma_vertical_m[0],
            "on_ground": abs(chosen.above_home_m[0]) < 0.5,
            "rtk": np.median(chosen.sigma_horizontal_m) < RTK_SIGMA_M,
            "glitch": bool(getattr(streams.chosen, "glitches", ())),
        })  # fmt: skip
        if np.ptp(_level_m(chosen), axis=0).max() > _LEAST_WAY_M and np.ptp(chosen.above_home_m) > 1.0:
            fixes = select_streams(log, position_source="receiver").positions
            kinds = {
                "logged fixes": log.positions[1],
                "logged filter": log.positions[0],
                "chosen": chosen,
                "receiver": fixes,
            }
            felt = _read_accelerations(streams)
            lags.append({"log": path.name} | {name: _measure_lag_ms(one, *felt) for name, one in kinds.items()})
    rows = pd.DataFrame(starts)
    print(f"of {len(rows)} logs, {rows.rtk.sum()} count as RTK, and {rows.glitch.sum()} have a glitch")
    spot = EnuFrame(rows.latitude.median(), rows.longitude.median(), 0.0)
    rows[["east", "north"]] = spot.enu_from_geodetic(rows.latitude.values, rows.longitude.values, 0.0)[:, :2]
    rows = rows[rows.on_ground & (np.hypot(rows.east, rows.north) < _SAME_SPOT_M)]
    is_tuned = rows.day.isin(np.unique(rows.day)[1::2])
    for name, some in (("days that set the floors", rows[is_tuned]), ("other days", rows[~is_tuned]), ("all", rows)):
        off_m = some.height - rows.height.mean()
        print(
            f"{name}: {len(some)} take-offs; scatter {some.east.std():.2f} m east, {some.north.std():.2f} m north, "
            f"{some.height.std():.2f} m up; sigma {some.sigma.median():.2f} m, {np.mean(off_m.abs() < some.sigma):.0%} "
            f"within it; the filter is up to {(some['filter'] - rows.height.mean()).abs().max():.0f} m off"
        )
    print("late by, ms:\n" + pd.DataFrame(lags).to_string(index=False))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
