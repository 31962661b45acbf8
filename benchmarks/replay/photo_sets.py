"""The sets of photos of the replay, and their truth.

A set is a public flight, a copy of one such as `tower-tag6`, a case of the shared folder, or a rendered scene such as
`rows3-rtk`.
"""

from __future__ import annotations

import pickle
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

import numpy as np
from filelock import FileLock

from benchmarks.flights.flight_data import CACHE, FLIGHTS, PROJECT
from benchmarks.flights.small_sets import write_copy
from benchmarks.rules.suite import run_command
from benchmarks.support.photo_sets import shared_folder
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.ingest import step as ingest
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


def is_available(name: str) -> bool:
    """Whether the photos of a set are at hand, or can be rendered."""
    base = name.partition("-")[0]
    if base in _SHARED:
        return (shared := shared_folder()) is not None and (shared / _SHARED[base]).is_dir()
    return base not in FLIGHTS or (CACHE / base).is_dir()


def open_set(name: str, out: Path) -> tuple[list[str | Path], TruePoses | None]:
    """The words that name the inputs of a run; and the truth, if it is measured or rendered."""
    home = out / name
    home.mkdir(parents=True, exist_ok=True)
    kept = home / "set.pickle"
    with FileLock(home / "lock"):
        if not kept.exists():
            kept.write_bytes(pickle.dumps(_lay_out(name, home)))
    return pickle.loads(kept.read_bytes())  # noqa: S301 - our own file


def _lay_out(name: str, home: Path) -> tuple[list[str | Path], TruePoses | None]:
    base, _, variant = name.partition("-")
    photos = home / "photos"
    if base in _SHARED and (shared := shared_folder()):
        words: list[str | Path] = ["--photos", shared / _SHARED[base]]
        return words, _read_room(shared) if base == "room" else _read_tags(words, home)
    if base in FLIGHTS and not variant:
        return [PROJECT / "workflows" / "public" / f"{base}.toml"], None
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


def _read_tags(words: Sequence[str | Path], home: Path) -> TruePoses:
    """The tags of the rendered cases are accurate to 0.15 m, and no run has to agree with them."""
    with mock.patch.object(ingest, "reconstruct", wraps=ingest.reconstruct) as call:
        run_command(["run", *words, "--out", home / "run", "--to", "ingest"], home / "log")
    return TruePoses.of(call.call_args.args[1].to_flight().logged_poses, FLYING_M)
