"""Are the sigmas of a flight with an autopilot true? Maps rendered flights with every kind of equipment.

The flights cross three layouts, plain GNSS and RTK, one receiver or two in either order, the hot shoe, and three log
formats. Each draws its source of height, a delay of 0 to 0.2 s, and all errors. A quarter state no lever arm.
Each map is scored against a survey of its site, and the measured error of its depths is compared with the true one.
"""

from __future__ import annotations

import argparse
import json
import shutil
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass
from functools import partial
from itertools import product
from pathlib import Path

import numpy as np
import pandas as pd
from filelock import FileLock
from threadpoolctl import threadpool_limits

from benchmarks.rules.suite import run_command
from epitransfer.pipeline.inputs.readers.flight_log import HeightSource
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.score.error_checks import ONE_SIGMA_SHARE
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.scenes.autopilot_flights import FORMATS, LAYOUTS, CopterFlight, Equipment

_SOURCES = (HeightSource.BAROMETER, HeightSource.RECEIVER, HeightSource.BAROMETER, HeightSource.RANGE_FINDER)
# Sets of photos of each layout.
_SITES = 4


@dataclass(frozen=True, slots=True)
class _Case:
    seed: int
    layout: str
    site: int
    equipment: Equipment


def _list_cases(seed: int) -> Iterator[_Case]:
    rng = np.random.default_rng(seed)
    kinds = product(LAYOUTS, (True, False), (True, False), (None, 0, 1), FORMATS)
    for number, (layout, has_rtk, has_hot_shoe, port, log_format) in enumerate(kinds):
        source, delay_s = _SOURCES[rng.integers(len(_SOURCES))], rng.uniform(0.0, 0.2)
        equipment = Equipment(log_format, has_rtk, port, source, delay_s, has_hot_shoe, bool(rng.random() < 0.75))
        yield _Case(1000 * seed + number, layout, _SITES * seed + number % _SITES, equipment)


def _map_case(out: Path, case: _Case) -> dict[str, object]:
    flight, photos = CopterFlight.fly(case.layout, case.site), out / f"{case.layout}-{case.site}"
    tile = photos.with_suffix(".laz")
    with FileLock(photos.with_suffix(".lock")):
        if len([*photos.glob("*.JPG")]) < len(flight.exposure_s):
            shutil.rmtree(photos, ignore_errors=True)
            flight.write_photos(photos)
        if not tile.exists():
            flight.write_survey(unfinished := tile.with_suffix(".part.laz"))
            unfinished.rename(tile)
    folder = out / str(case.seed)
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    sources = ["--photos", photos, *case.equipment.write_inputs(flight, folder, case.seed)]
    sources += ["--lidar", tile, "--set", "score.lidar_height_datum=ellipsoidal"]
    with threadpool_limits(1):
        code = run_command(["run", *sources, "--out", folder / "run", "--to", "score"], folder / "log")
    row = {"seed": case.seed, "layout": case.layout, **asdict(case.equipment), "exit": code}
    if code:
        return row
    off_m, sigma_m = flight.measure_errors(folder / "run")
    sigmas = np.abs(off_m) / sigma_m
    by_axis = {
        "error": np.quantile(np.abs(off_m), 0.68, axis=0),
        "sigma": np.median(sigma_m, axis=0),
        "sigmas": np.median(sigmas, axis=0),
        "one": np.mean(sigmas < 1.0, axis=0),
        "two": np.mean(sigmas < 2.0, axis=0),
    }
    row |= {f"{name} {axis}": float(values[k]) for name, values in by_axis.items() for k, axis in enumerate("xyz")}
    scale, scale_sigma = flight.measure_scale(folder / "run")
    verdict = RunFolder(folder / "run").judgement.verdict.value
    return (
        row | {"scale": scale, "scale sigma": scale_sigma, "verdict": verdict} | _compare_depths(flight, folder / "run")
    )


def _compare_depths(flight: CopterFlight, run: Path) -> dict[str, float | None]:
    """The error that 68 % of the depths stay below: the true one, and that of the score with its sigma."""
    true = np.quantile(np.abs(flight.list_depth_errors(run)), ONE_SIGMA_SHARE)
    measured = assess(RunFolder(run).facts).measured.get("depth")
    return {
        "true depth": float(true),
        "depth": measured.value if measured else None,
        "depth sigma": measured.sigma if measured else None,
    }


def _summarize(name: str, rows: pd.DataFrame) -> str:
    """One row of the table."""
    cells = [name, str(len(rows))]
    cells += [f"{100.0 * rows[f'{share} {axis}'].mean():.0f}" for share in ("one", "two") for axis in "xyz"]
    cells += [f"{rows[f'{size} {axis}'].median():.3f}" for size in ("error", "sigma") for axis in "xyz"]
    cells += [f"{100.0 * np.mean(rows.scale.abs() < k * rows['scale sigma']):.0f}" for k in (1, 2)]
    return f"| {' | '.join(cells)} |"


def _print_table(rows: pd.DataFrame) -> None:
    mapped = rows[rows.exit == 0]
    headings = [f"{what} {axis}" for what in ("1 sigma %", "2 sigma %", "error m", "sigma m") for axis in "xyz"]
    headings += ["scale: 1 sigma %", "2 sigma %"]
    print(f"| flights | number | {' | '.join(headings)} |\n{'|---' * 16}|")
    print(_summarize("all", mapped))
    print(_summarize("strips", mapped[mapped.layout == "strip"]))
    for (has_rtk, layout), some in mapped.groupby(["has_rtk", "layout"]):
        print(_summarize(f"{'RTK' if has_rtk else 'plain'}, {layout}", some))
    for log_format, some in mapped.groupby("log_format"):
        print(_summarize(f".{log_format}", some))
    best = mapped.query("has_rtk and has_hot_shoe and layout == 'grid' and is_lever_arm_measured")
    print(_summarize("RTK grids with a hot shoe and a lever arm", best))
    worst = mapped[[f"sigmas {axis}" for axis in "xyz"]].max(axis=1)
    print(f"\n{len(rows) - len(mapped)} without a map; verdicts: {mapped.verdict.value_counts().to_dict()}")
    print(f"Sigmas of the median point on its worst axis: at most {worst.max():.1f}", end="")
    print(f"; with the verdict good {worst[mapped.verdict == 'good'].max():.1f}")


def _print_depths(rows: pd.DataFrame) -> None:
    mapped = rows[rows.exit == 0]
    headings = ["flights", "number", "measured", "within a quarter", "within its sigma", "either", "within two sigmas"]
    headings += ["true %", "measured %", "sigma %"]
    print(f"\n| depths: {' | '.join(headings)} |\n{'|---' * len(headings)}|")
    print(_summarize_depths("all", mapped))
    for (has_rtk, layout), some in mapped.groupby(["has_rtk", "layout"]):
        print(_summarize_depths(f"{'RTK' if has_rtk else 'plain'}, {layout}", some))


def _summarize_depths(name: str, rows: pd.DataFrame) -> str:
    """One row of that table: numbers of flights, and medians."""
    true, measured, sigma = (rows[key].astype(float) for key in ("true depth", "depth", "depth sigma"))
    off = (measured - true).abs()
    is_near = off <= true / 4.0
    counts = measured.notna(), is_near, off <= sigma, is_near | (off <= sigma), off <= 2.0 * sigma
    cells = [name, str(len(rows)), *(str(one.sum()) for one in counts)]
    cells += [f"{100.0 * one.median():.2f}" for one in (true, measured, sigma)]
    return f"| {' | '.join(cells)} |"


def main() -> None:
    """Prints the tables; also writes a row for each flight to OUT/rows.json."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="a folder; photos that it has already are not rendered again")
    parser.add_argument("--seed", type=int, default=1, help="of sites and errors; the model was developed on 0")
    parser.add_argument("--every", type=int, default=1, help="map only every so many flights")
    parser.add_argument("--jobs", type=int, default=1)
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    with ProcessPoolExecutor(options.jobs) as pool:
        rows = [*pool.map(partial(_map_case, options.out), [*_list_cases(options.seed)][:: options.every])]
    (options.out / "rows.json").write_text(json.dumps(rows, indent=1), encoding="utf-8")
    _print_table(pd.DataFrame(rows))
    _print_depths(pd.DataFrame(rows))


if __name__ == "__main__":
    main()
