"""Keeps what the orientation needs of each set of photos: its tables, features and matches; and its truth.

A set is a public flight, a copy of one such as `tower-tag6`, a case of the shared folder, or a rendered scene such as
`rows3-rtk`. The truth is measured or rendered where it can be. Else it is the run up to `refine`, made once, whose
matches are many more and far finer than those of the orientation.
"""

from __future__ import annotations

import pickle
import shutil
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from filelock import FileLock

from benchmarks.flights.flight_data import CACHE, FLIGHTS, PROJECT
from benchmarks.flights.small_sets import write_copy
from benchmarks.rules.suite import run_command
from benchmarks.support.photo_sets import shared_folder
from pipeline.engine.run_folder import RunFolder
from pipeline.flight import PhotoTags, camera_poses_from_table
from pipeline.geodesy.enu import EnuFrame
from pipeline.geometry.arrays import Floats
from pipeline.geometry.cameras import Camera
from pipeline.geometry.poses import CameraPose
from pipeline.orientation.log_checks import PositionSource
from stages import ingest
from tests.support.files.tag_damages import write_damaged
from tests.support.flights import SMALL
from tests.support.scenes.repeated_rows import FLYING_M, Positions, Rows
from tests.support.scenes.street_photos import walk_along, write_street
from tests.support.scenes.survey_photos import write_survey

_SHARED = {
    "park": "cases/flights/solar_park_refused/photos",
    "orchard": "cases/flights/orchard_positions_dropped/photos",
    "room": "data/truth/hololens/images",
}
# The tags of these rendered cases are good to 0.15 m, and no run has to agree with them.
_TRUE_TAGS = ("park", "orchard")
_FISHEYE = Camera("fisheye", SMALL.width, SMALL.height, 280.0, 280.0, 239.5, 179.5, (0.0,) * 4)


@dataclass(frozen=True, slots=True)
class TruePoses:
    """Where the photos were taken. Their optical axes do not depend on how the pixels are stored."""

    centres: Mapping[str, Floats]
    axes: Mapping[str, Floats]
    distance: float  # Median depth of the scene
    is_metric: bool

    @classmethod
    def of(cls, poses: Mapping[str, CameraPose], distance: float, *, is_metric: bool = True) -> TruePoses:
        """From poses by frame."""
        centres = {name: pose.centre for name, pose in poses.items()}
        return cls(centres, {name: pose.rotation[:, 2] for name, pose in poses.items()}, distance, is_metric)


@dataclass(frozen=True, slots=True)
class KeptSet:
    """The arguments of `orient_tables` for a set."""

    home: Path
    photo_root: str
    frames: pa.Table
    cameras: pa.Table
    origin: EnuFrame | None
    problems: Sequence[str]
    source: PositionSource
    tags: Mapping[str, PhotoTags]

    @property
    def cache(self) -> Path:
        """The folder with the features."""
        return RunFolder(self.home / "run").cache


class _StopIngest(BaseException):
    """Ends a run before its orientation."""


def is_available(name: str) -> bool:
    """Whether the photos of a set are at hand, or can be rendered."""
    base = name.partition("-")[0]
    if base in _SHARED:
        return (shared := shared_folder()) is not None and (shared / _SHARED[base]).is_dir()
    return base not in FLIGHTS or (CACHE / base).is_dir()


def open_set(name: str, out: Path) -> tuple[KeptSet, TruePoses]:
    """The first call for a folder reads the photos, and finds the truth."""
    home, base = out / name, name.partition("-")[0]
    home.mkdir(parents=True, exist_ok=True)
    inputs, truth = home / "inputs.pickle", home / "truth.pickle"
    with FileLock(home / "lock"):
        if not inputs.exists():
            words, known = _lay_out(name, home)
            kept = _read_inputs(words, home)
            if base in _TRUE_TAGS:
                known = TruePoses.of(camera_poses_from_table(kept.frames), FLYING_M)
            elif base in FLIGHTS and base != name:
                known = open_set(base, out)[1]
            if not truth.exists():
                truth.write_bytes(pickle.dumps(known or _refine_poses(words, home)))
            inputs.write_bytes(pickle.dumps(kept))
    return pickle.loads(inputs.read_bytes()), pickle.loads(truth.read_bytes())  # noqa: S301 - our own files


def _lay_out(name: str, home: Path) -> tuple[list[str | Path], TruePoses | None]:
    """The words that name the inputs of a run; and the truth, if that is known without one."""
    base, _, variant = name.partition("-")
    photos = home / "photos"
    if base in _SHARED and (shared := shared_folder()):
        return ["--photos", shared / _SHARED[base]], _read_room(shared) if base == "room" else None
    if base in FLIGHTS and not variant:
        return [PROJECT / "workflows" / f"{base}.toml"], None
    if base in FLIGHTS:
        write_copy(CACHE / base / "photos", variant, photos)
        return ["--photos", photos], None
    shutil.rmtree(photos, ignore_errors=True)
    poses, distance_m = _render(base, variant, photos)
    names = sorted(file.stem for file in photos.iterdir())
    by_name = dict(zip(names, map(CameraPose, poses.rotation, poses.centre), strict=True))
    return ["--photos", photos], TruePoses.of(by_name, distance_m)


def _render(scene: str, variant: str, photos: Path) -> tuple[CameraPose, float]:
    """Writes the photos; returns their poses and the distance of the scene."""
    if scene == "street":
        # Two ends of a street, which only their equal windows would join.
        places_m = 1.3 * np.array([*range(8), *range(5)]) + np.repeat([0.0, 40.0], (8, 5))
        poses = walk_along(places_m, yaw_deg=80.0)
        write_street(photos, poses, stains=6.0)
        return poses, 6.0
    if scene == "fisheye":
        tagged, path = write_survey(photos.with_name("tagged"), _FISHEYE)
        photos.mkdir()
        write_damaged(tagged, photos, "no_focal_length")
        return CameraPose(path.rotation_enu_from_cam, path.centre_in_enu_m), 80.0
    rows = Rows.from_seed(int(scene.removeprefix("rows")))
    return rows.write(photos, Positions[variant.upper()]), FLYING_M


def _read_room(shared: Path) -> TruePoses:
    """The poses of the headset's own tracking."""
    folder = (shared / _SHARED["room"]).parent
    matrices = np.loadtxt(folder / "poses.txt").reshape(-1, 4, 4)
    rows = (line.split(",") for line in (folder / "selected_frames.csv").read_text(encoding="utf-8").split()[1:])
    poses = {Path(name).stem: CameraPose(matrices[int(row), :3, :3], matrices[int(row), :3, 3]) for name, row in rows}
    return TruePoses.of(poses, 2.0)


def _read_inputs(words: Sequence[str | Path], home: Path) -> KeptSet:
    """Runs `ingest` up to the orientation."""
    found = []

    def keep(context: Any, frames: pa.Table, cameras: pa.Table, _: Any, *more: Any) -> None:
        origin, problems, _, source, _, tags = more
        (home / "images").mkdir(exist_ok=True)
        with suppress(FileNotFoundError):
            shutil.copytree(context.output_path("images"), home / "images", dirs_exist_ok=True)
        found.append(KeptSet(home, roots[0], frames, cameras, origin, problems, source, tags))
        raise _StopIngest

    def note_root(inputs: Any, records: Any) -> Any:
        roots.append(inputs.root)
        return orient_photos(inputs, records)

    roots: list[str] = []
    orient_photos = ingest._orient_photos  # noqa: SLF001 - only it knows the folder of the photos
    with mock.patch.multiple(ingest, orient_tables=keep, _orient_photos=note_root), suppress(_StopIngest):
        run_command(["run", *words, "--out", home / "run", "--from", "ingest", "--to", "ingest"], home / "log")
    if not found:
        raise SystemExit(f"{home.name} cannot be read; see {home / 'log'}")
    return found[0]


def _refine_poses(words: Sequence[str | Path], home: Path) -> TruePoses:
    run = home / "run"
    if run_command(["run", *words, "--out", run, "--to", "refine"], home / "log"):
        raise SystemExit(f"{home.name} gave no poses; see {home / 'log'}")
    return read_refined_poses(run)


def read_refined_poses(run: Path) -> TruePoses:
    """Those of the photos of a run that have a pair with matches."""
    poses = camera_poses_from_table(pq.read_table(run / "poses.parquet"))
    tied = pq.read_table(run / "tie_points.parquet")
    seen = set(tied["frame_id"].to_pylist())
    distance = float(np.median(tied["depth_m"]))
    is_metric = RunFolder(run).facts.ingest.origin is not None
    return TruePoses.of({name: pose for name, pose in poses.items() if name in seen}, distance, is_metric=is_metric)
