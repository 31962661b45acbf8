"""Small flights, runs of them, and the command line, for tests of the whole."""

from __future__ import annotations

import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import chdir, contextmanager, nullcontext, redirect_stderr, redirect_stdout
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest import mock

import numpy as np
import pandas as pd
from filelock import FileLock
from PIL import Image
from PIL.ExifTags import GPS, IFD

from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geometry.cameras import Camera, LensSigmas
from epitransfer.pipeline.core.workers.executors import ProcessExecutor
from epitransfer.pipeline.example.example import write_example
from epitransfer.pipeline.example.flight import ALL_ERRORS, PlantedErrors
from epitransfer.pipeline.example.renderer import CAMERA
from epitransfer.pipeline.example.site import ORIGIN
from epitransfer.stages.commands.app import run as command_line

# The example's camera at a third of its size: the same lens, a flight in seconds.
SMALL = CAMERA.resize(480, 360)
PROGRAM = (sys.executable, "-c", "from epitransfer.stages.commands.app import main; main()")
# The fixture `build_once`: from a name and a function that writes a new folder, to that folder.
BuildOnce = Callable[[str, Callable[[Path], object]], Path]
_PLACE = ("Latitude", "Longitude")
STAGES = ("ingest", "pair", "match", "refine", "depth", "fuse", "score", "report")
# Those of `small_run`.
ALL_STAGES = (*STAGES[:6], "surface", "terrain", "classes", "orthophoto", "mesh", *STAGES[6:])


def write_small_flight(
    folder: Path, frames: int = 6, camera: Camera = SMALL, errors: PlantedErrors = ALL_ERRORS
) -> Path:
    """An example flight of small photos."""
    write_example(folder, frames, 7, 1, camera, errors)
    return folder


@contextmanager
def preloaded_workers() -> Iterator[None]:
    """Takes workers from one fork server. Tests leave threads behind, so each worker would import the program anew."""
    create, method = ProcessExecutor._create_pool, "forkserver" if sys.platform == "linux" else "spawn"
    with mock.patch.object(ProcessExecutor, "_create_pool", lambda executor, _: create(executor, method)):
        yield


def epitransfer(*arguments: object, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
    """Runs the command line in this process."""
    words, out, err = [str(argument) for argument in arguments], io.StringIO(), io.StringIO()
    with preloaded_workers(), chdir(cwd or "."), redirect_stdout(out), redirect_stderr(err):
        code = command_line(words)
    return subprocess.CompletedProcess(words, code, out.getvalue(), err.getvalue())


def epitransfer_process(
    *arguments: object, cwd: Path | None = None, timeout_s: float = 180.0, prepare: Callable[[], None] | None = None
) -> subprocess.CompletedProcess[str]:
    """Runs the command line in a new process, which takes seconds: for signals, limits and environments."""
    # Under a limit on file size, `make coverage` could not write its measurements.
    environment = {name: value for name, value in os.environ.items() if not (prepare and name.startswith("COVERAGE_"))}
    return subprocess.run(
        [*PROGRAM, *map(str, arguments)], cwd=cwd, text=True, capture_output=True, timeout=timeout_s, check=False,
        preexec_fn=prepare, env=environment,
    )  # fmt: skip


def run_flight(flight: Path, run: Path, *more: object) -> Path:
    """Runs the workflow of an example flight, which must succeed."""
    done = epitransfer("run", flight / "workflow.toml", "--out", run, "--jobs", 1, *more)
    assert done.returncode == 0, done.stderr
    return run


def add_products(run: Path) -> Path:
    """Makes all products of a run, so that no export changes it."""
    for name in ("terrain", "classes", "orthophoto", "mesh"):
        suffix = ".glb" if name == "mesh" else ".tif"
        with TemporaryDirectory() as folder:
            done = epitransfer("export", run, "--product", name, "--to", Path(folder, name + suffix), "--jobs", 1)
        assert done.returncode == 0, done.stderr
    return run


def read_near_points(run: Path) -> pd.DataFrame:
    """The points within the usual range. Those beyond it are too sparse for a surface or a volume."""
    points = pd.read_parquet(run / "points")
    stages = json.loads((run / "manifest.json").read_text("utf-8"))["stages"]
    lens = pd.read_parquet(run / "refined_cameras.parquet").iloc[0]
    slant = (1.0 + ((points.u - lens.cx) / lens.fx) ** 2 + ((points.v - lens.cy) / lens.fy) ** 2) ** 0.5
    return points[points.depth_m * slant <= stages["pair"]["facts"]["distances"]["farthest_m"]]


def middle_of(run: Path) -> np.ndarray:
    """(2,) the median place of these points."""
    return read_near_points(run)[["x", "y"]].median().to_numpy()


def outputs(run: Path, *, products: bool = False) -> dict[str, str]:
    """Digest of every file of a run that the contract promises, but manifest and report, which tell its time.

    Without `products`, those are left out too: any export may add one.
    """
    left_out = (".", "report", "saved") if products else (".", "report", "saved", "products")
    return {
        path.relative_to(run).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in sorted(run.rglob("*"))
        if path.is_file() and not any(part.startswith(left_out) for part in path.relative_to(run).parts)
        and path.name != "manifest.json"
    }  # fmt: skip


def leftovers(run: Path) -> list[str]:
    """What a run folder should not hold when nothing runs: temporary files, and outputs that are not in place."""
    outside = [path for path in run.rglob("*.tmp") if ".epitransfer" not in path.parts]
    return [str(path.relative_to(run)) for path in [*outside, *run.glob(".epitransfer/pending/*")]]


def copied(run: Path, place: Path) -> Path:
    """A run folder to change; times of change are kept, so that it is as fresh as the original."""
    # Other tests export from a shared run, which records that.
    records = shutil.ignore_patterns("exports.json", "exports.lock", ".*.tmp")
    # They may also be adding a product to it.
    with FileLock(queue) if (queue := run / ".epitransfer" / "queue").exists() else nullcontext():
        shutil.copytree(run, place, ignore=records, copy_function=shutil.copy2)
    return place


def change_manifest(run: Path, change: Callable[[dict[str, Any]], object]) -> None:
    """Edits the manifest of a run, so that its records still count as whole."""
    manifest = json.loads((run / "manifest.json").read_text())
    change(manifest)
    for record in manifest["stages"].values():
        if isinstance(record, dict):
            record.pop("checksum")
            record["checksum"] = digest_json(record)
    (run / "manifest.json").write_text(json.dumps(manifest))


def make_unusable(run: Path) -> None:
    """Records that the adjustment has not converged. Then `fuse`, which reads that fact, has to run again."""
    change_manifest(run, lambda manifest: manifest["stages"]["refine"]["facts"].update(settled=False))
    epitransfer("run", "--out", run, "--to", "fuse", "--no-strict", "--jobs", 1).check_returncode()


def processes_of(group: int) -> list[int]:
    """Processes of a process group that are alive."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
            except OSError:
                continue
            if int(fields[2]) == group and fields[0] != "Z":
                found.append(int(entry.name))
    return found


def is_root() -> bool:
    """Whether permission bits stop nobody here."""
    return os.geteuid() == 0


def moved(flight: Path, folder: Path, site: EnuFrame) -> Path:
    """The photos of an example flight as if they were taken somewhere else: the same pictures, other positions."""
    folder.mkdir(parents=True)
    for photo in sorted((flight / "photos").iterdir()):
        with Image.open(photo) as image:
            packet, exif = image.info["xmp"].decode(), image.getexif()
            latitude, longitude = (float(re.search(rf'Gps{name}="(.*?)"', packet)[1]) for name in _PLACE)  # type: ignore[index]
            east, north, _ = ORIGIN.enu_from_geodetic(latitude, longitude, ORIGIN.height_m)
            place = site.geodetic_from_enu(np.array([east, north, 0.0]))
            for name, value in zip(_PLACE, place, strict=False):
                packet = re.sub(rf'Gps{name}=".*?"', f'Gps{name}="{value:+.10f}"', packet)
            # The position in EXIF would win over the one in XMP.
            for tag in (GPS.GPSLatitude, GPS.GPSLongitude, GPS.GPSLatitudeRef, GPS.GPSLongitudeRef):
                exif.get_ifd(IFD.GPSInfo).pop(tag)
            image.save(folder / photo.name, "JPEG", quality="keep", exif=exif, xmp=packet.encode())
    return folder


def camera_row(camera_id: str, camera: Camera, *, refined: bool = False) -> dict[str, Any]:
    """A row of `cameras` or `refined_cameras` for an exact lens."""
    sigmas = dict.fromkeys((f"sigma_{name}" for name in LensSigmas.__dataclass_fields__), 0.0)
    lens = {**asdict(camera), "distortion": list(camera.distortion)}
    row = {"camera_id": camera_id, **lens, "source": "", **sigmas}
    return {**row, "lens_errors": [0.0] * 60, "lens_covariance": [0.0] * 100} if refined else row


def tree(folder: Path) -> dict[str, bytes | None]:
    """Everything below a folder: files with their bytes, folders with None."""
    return {str(p.relative_to(folder)): p.read_bytes() if p.is_file() else None for p in sorted(folder.rglob("*"))}
