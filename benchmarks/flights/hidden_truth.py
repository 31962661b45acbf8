"""Are the stated errors true? Maps real flights without the truth that is known of them, and compares.

The truth is `swindale` with its control points, `mirafiori` with RTK, and each whole flight for a few of its photos or
for a copy with a damaged log. The heights of the same pixels are compared, after their median difference is removed.

"error" is the 68th percentile of these differences, and "stated" what the run promises for it. "worst" is their 95th
percentile, and "shift" their median. Both maps share the noise of their matches, and a subset may share errors with its
whole flight. So single rows are rough: a ratio of 3 is a fault, one of 1.3 is not.

Subsets are drawn by the usable photos of the whole flight, and by their positions. Another version of the code may thus
give a case other photos under the same name. Compare the folders OUT/CASE/photos before you compare two rows.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import zlib
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

import numpy as np
import pandas as pd
from scipy.spatial import KDTree

from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.flights_table import add_run_options, print_heading, print_row
from benchmarks.flights.log_damages import DAMAGES
from benchmarks.support.map_scores import stage_facts
from benchmarks.support.measured import allow_unusable
from benchmarks.support.photo_sets import shared_folder
from epitransfer.pipeline.core.geometry.arrays import Ints
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.files.tag_damages import EditedPhoto

_SAME_PIXEL_PX, _FEWEST_POINTS = 1.0, 100
_GIMBAL = ("horizon", "heading", "barometer", "drones")
# By flight: the number of its subsets, and its damages. Larger flights are damaged in their first 32 photos.
PLAN = {
    "swindale": (15, ()),
    "mirafiori": (0, ("gnss",) * 4 + tuple(f"gnss+{name}" for name in _GIMBAL) * 2 + ("horizon", "heading")),
    "h20t": (15, _GIMBAL),
    "sheffield": (15, ()),
    "seneca": (12, ()),
    "chia": (9, _GIMBAL),
    "lewis": (12, ()),
    "weedon": (3, _GIMBAL),
}
# Further patches, around these photos. Some of their photos are loosely joined.
_LOOSE_PATCHES = {"seneca": ("IMG_0494", "IMG_0530")}
_MOST_DAMAGED = 32
_COLUMNS = {
    "case": 34, "exit": 0, "mapped": 0, "converged": 0, "focal %": 0, "shift m": 0, "error m": 0, "stated m": 0,
    "ratio": 0, "worst m": 0, "verdict": 8,
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class Case:
    """Some photos of a flight, with damages."""

    flight: str
    label: str  # "truth" for the run that the others are compared with
    photos: Sequence[Path]
    damages: Sequence[str] = ()

    @property
    def name(self) -> str:
        """Of its folder and its row."""
        return f"{self.flight}-{self.label}"


def list_photos(flight: str) -> list[Path]:
    """Empty if the flight is not there."""
    folder = CACHE / flight / "photos"
    if flight == "mirafiori" and (shared := shared_folder()):
        folder = shared / "data" / "flights" / "mirafiori_rtk_strips"
    return sorted(file.resolve() for file in folder.rglob("*") if file.suffix.lower() == ".jpg")


def list_cases(flight: str, truth: Path) -> Iterator[Case]:
    """In turn 8 photos in a row, the 16 nearest to one place and 24 in a row; then the damaged copies."""
    files, (count, damages) = {file.stem: file for file in list_photos(flight)}, PLAN[flight]
    frames = pd.read_parquet(truth / "frames.parquet").query("usable").sort_values(["time", "frame_id"])
    places, photos = frames[["east_m", "north_m"]].to_numpy(), np.array([files[name] for name in frames.frame_id])
    if flight == "swindale":
        yield Case(flight, "no-control", [*photos])

    def find_nearest(row: int, size: int) -> Ints:
        return np.sort(np.argsort(np.linalg.norm(places - places[row], axis=1), kind="stable")[:size])

    for name in _LOOSE_PATCHES.get(flight, ()):
        yield Case(flight, f"{name}-patch16", tuple(photos[find_nearest([*frames.frame_id].index(name), 16)]))
    rng, drawn = np.random.default_rng(0), set()
    for k in range(count):
        size = (8, 16, 24)[k % 3]
        first = int(rng.integers(max(1, len(photos) - size)))
        rows, kind = (find_nearest(first, size), "patch") if size == 16 else (slice(first, first + size), "row")
        if (some := tuple(photos[rows])) not in drawn:
            drawn.add(some)
            yield Case(flight, f"{k}-{kind}{size}", some)
    for k, names in enumerate(damages, count):
        yield Case(flight, f"{k}-{names}", [*photos[:_MOST_DAMAGED]], names.split("+"))


def write_photos(case: Case, folder: Path) -> None:
    """Replaces the folder."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    if not case.damages:
        for photo in case.photos:
            (folder / photo.name).symlink_to(photo)
        return
    photos, rng = case.photos, np.random.default_rng(zlib.crc32(case.name.encode()))
    for name in case.damages:
        edited = [*map(EditedPhoto, photos)]
        DAMAGES[name](edited, rng)
        for photo in edited:
            photo.save(folder)
        photos = [folder / photo.name for photo in photos]


def list_arguments(case: Case, folder: Path) -> list[str | Path]:
    """The command line that maps FOLDER/photos into FOLDER/run."""
    words: list[str | Path] = ["run", "--photos", folder / "photos", "--out", folder / "run", "--to", "fuse"]
    if case.flight == "swindale":
        words += ["--logs", CACHE / "swindale" / "ImageGeolocation.csv"]
        words += ["--set", f"refine.control_points={CACHE / 'swindale' / 'gcp_list.txt'}"] * (case.label == "truth")
    return words


def run_case(options: argparse.Namespace, case: Case) -> int:
    """Maps a case; returns the exit code. Stages that are up to date are kept, unless `--from` names them."""
    folder = options.out / case.name
    if options.score_only:
        return int(not (folder / "run" / "points").is_dir())
    write_photos(case, folder / "photos")
    command = [*options.program, *list_arguments(case, folder)]
    if options.first and (folder / "run" / "points").is_dir():
        command += ["--from", options.first]
    with (folder / "log").open("wb") as log:
        code = subprocess.run([*command, "--jobs", "1"], stdout=log, stderr=log, check=False).returncode
    return allow_unusable(code, folder / "log")


def _read_heights(run: Path) -> dict[str, pd.DataFrame]:
    """By frame: u, v and z of each observation of a good point."""
    tiles = []
    for file in sorted((run / "observations").glob("*.parquet")):
        seen = pd.read_parquet(file)
        points = pd.read_parquet(run / "points" / file.name, columns=["z", "quality"]).iloc[seen.point]
        tiles.append(seen[["frame_id", "u", "v"]].assign(z=points.z.to_numpy())[points.quality.to_numpy() < 4])
    return dict(iter(pd.concat(tiles).groupby("frame_id")))


_read_true_heights = cache(_read_heights)


def _focal_px(run: Path, names: Sequence[str]) -> float:
    frames = pd.read_parquet(run / "frames.parquet").set_index("frame_id")
    cameras = pd.read_parquet(run / "refined_cameras.parquet").set_index("camera_id")
    return float(cameras.fx[frames.camera_id[names]].median())


def judge(run: Path, truth: Path) -> dict[str, float | int | bool | str]:
    """The cells of a finished run; without errors if it has too few pixels in common with the truth."""
    true, fuse, errors = _read_true_heights(truth), stage_facts(run, "fuse"), [np.zeros(0)]
    heights = {name: own for name, own in _read_heights(run).items() if name in true}
    for name, own in heights.items():
        distance, row = KDTree(true[name][["u", "v"]]).query(own[["u", "v"]])
        errors.append((own.z.to_numpy() - true[name].z.to_numpy()[row])[distance < _SAME_PIXEL_PX])
    cells = {"mapped": stage_facts(run, "depth")["mapped"], "converged": stage_facts(run, "refine")["settled"]}
    cells["verdict"] = RunFolder(run).judgement.verdict.value
    if len(off_m := np.concatenate(errors)) < _FEWEST_POINTS:
        return cells
    error_m, worst_m = np.quantile(np.abs(off_m - np.median(off_m)), (0.68, 0.95)).tolist()
    stated_m, focal = fuse["accuracy"]["within_m"], _focal_px(run, [*heights]) / _focal_px(truth, [*heights])
    cells |= {"focal %": 100.0 * (focal - 1.0), "shift m": float(np.median(off_m)), "error m": error_m}
    return cells | {"stated m": stated_m, "ratio": error_m / stated_m, "worst m": worst_m}


def summarize(rows: pd.DataFrame) -> str:
    """What the rows say together. An unusable map states no error."""
    stated = rows[rows.ratio.notna() & (rows.verdict != "unusable")]
    verdicts = ", ".join(f"{count} {name}" for name, count in rows.verdict.value_counts().items())
    return (
        f"{len(rows)} cases: {sum(rows.exit != 0)} without a map, {sum(rows.converged.eq(False))} not converged; "
        f"verdicts: {verdicts}\n"
        f"{len(stated)} with a stated error: {sum(stated.ratio > 2.0)} off by more than twice that, "
        f"{sum((stated.ratio > 3.0) & (stated.verdict == 'good'))} by three times with the verdict good\n"
        f"median of error over stated error {stated.ratio.median():.2f}; "
        f"median error {rows['error m'].median():.3f} m, mean {rows['error m'].mean():.3f} m"
    )


def main() -> None:
    """Maps the truth of each flight, then its cases; also writes the rows to OUT/rows.json."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("flights", nargs="*", metavar="FLIGHT", help=f"default: {' '.join(PLAN)}")
    parser.add_argument("--from", dest="first", metavar="STAGE", help="run again from this stage")
    add_run_options(parser, "runs/truth")
    options = parser.parse_args()
    if unknown := sorted({*options.flights} - PLAN.keys()):
        parser.error(f"unknown flight {unknown[0]}")
    truths = [Case(name, "truth", photos) for name in options.flights or PLAN if (photos := list_photos(name))]
    folders, rows = {one.flight: options.out / one.name / "run" for one in truths}, []
    with ThreadPoolExecutor(options.jobs) as pool:
        if any([*pool.map(partial(run_case, options), truths)]):
            parser.exit(1, f"a whole flight gave no map; see the logs in {options.out}\n")
        cases = [case for flight, truth in folders.items() for case in list_cases(flight, truth)]
        print_heading(_COLUMNS)
        for case, code in zip(cases, pool.map(partial(run_case, options), cases), strict=True):
            row = {"case": case.name, "exit": code}
            rows.append(row | ({} if code else judge(options.out / case.name / "run", folders[case.flight])))
            print_row(_COLUMNS, {k: f"{v:.2f}" if isinstance(v, float) else str(v) for k, v in rows[-1].items()})
    (options.out / "rows.json").write_text(json.dumps(rows, indent=1), encoding="utf-8")
    print(f"\n{summarize(pd.DataFrame(rows, columns=[*_COLUMNS]))}")


if __name__ == "__main__":
    main()
