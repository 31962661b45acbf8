"""Careless inputs, and the depths or the error that each of them gives."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path

import numpy as np
import pyarrow.compute as pc
import pyarrow.dataset as ds
from PIL import Image
from PIL.ExifTags import GPS, IFD, Base

from epitransfer.pipeline.core.flight import numpy_column, numpy_columns
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.example.dataflash_log import encode_dataflash
from epitransfer.pipeline.example.example import camera_yaml, write_example
from epitransfer.pipeline.example.flight import (
    CONSUMER_DRONE,
    FEWEST_FRAMES,
    LEVER_ARM_M,
    PITCH_RAD,
    logged_poses,
    simulate_log,
    simulate_trajectory,
)
from epitransfer.pipeline.example.renderer import CAMERA, file_calibration
from epitransfer.pipeline.example.site import Site
from tests.support.flights import epitransfer
from tests.support.truth.flight_truth import FlightTruth

FRAMES, SEED = 8, 7
SMALL = CAMERA.resize(480, 360)
# Another drone: a wider lens with more distortion, and photos of another size.
OTHER_CAMERA = replace(CAMERA.resize(400, 300), fx=240.0, fy=240.0, distortion=(-0.12, 0.02, 0.0, 0.0, 0.0))
LARGEST_ERROR = 0.02
# With fewer depths within two sigma, the sigmas are wrong.
FEWEST_WITHIN_TWO_SIGMA = 0.8
_TIME = "%Y:%m:%d %H:%M:%S"
_SITE = 'geoid = -33.0\ncrs = "EPSG:32617+5703"\n'
_STAGES = '[pair]\n[match]\nmatcher = "sift"\n[refine]\nmode = "flight"\n[depth]\n'
# Photos of the second flight have this in front of their names.
SECOND = "second_"
# A case that has a second flight of its own writes it into this folder.
_OTHER_SITE = "other_site"


@dataclass(frozen=True, slots=True)
class Flights:
    """The example flight, and one of another drone over the same site."""

    first: Path
    second: Path

    @classmethod
    def write(cls, folder: Path) -> Flights:
        """Writes both, unless they are there already."""
        found = cls(folder / "first", folder / "second")
        if not found.first.exists():
            write_example(found.first, FRAMES, SEED, 1, SMALL)
        if not found.second.exists():
            write_example(found.second, FEWEST_FRAMES, SEED, 1, OTHER_CAMERA)
        return found


@dataclass(frozen=True, slots=True)
class Case:
    """A careless input.

    Args:
        name: What is wrong with it.
        prepare: Writes the input into a folder and returns the workflow.
        last: The last stage to run.
        original_px: From pixels of the changed photos to those of the rendered ones.
    """

    name: str
    prepare: Callable[[Flights, Path], str]
    last: str = "depth"
    original_px: Callable[[Floats], Floats] = lambda pixels: pixels


@dataclass(frozen=True, slots=True)
class Result:
    """What a run said and found.

    Args:
        code: Exit code.
        said: Its messages.
        error: Median relative depth error; NaN without depths.
        within: Shares of the depth errors within one and two sigma.
        depths: Number of depths with a truth.
    """

    code: int
    said: str
    error: float = float("nan")
    within: tuple[float, float] = (float("nan"), float("nan"))
    depths: int = 0

    @property
    def verdict(self) -> str:
        """`right`, `error`, `wrong` or `wrong sigmas`."""
        if self.code:
            return "error"
        if not self.error < LARGEST_ERROR:
            return "wrong"
        return "right" if self.within[1] >= FEWEST_WITHIN_TWO_SIGMA else "wrong sigmas"


def tagged(photos: Path, more: str = "", *, datum: str = "navd88") -> str:
    """A workflow for photos with positions in their tags."""
    return f'[ingest]\nphotos = "{photos}"\nheight_datum = "{datum}"\n{_SITE}{more}{_STAGES}'


def logged(
    flights: Flights, log: Path | None = None, photos: Path | None = None, mount: Mapping[str, float] | None = None
) -> str:
    """A workflow for photos without positions, and a log."""
    first, lever = flights.first, f"lever_arm_m = {list(LEVER_ARM_M)}"
    angles = "".join(f", {name} = {value}" for name, value in (mount or {}).items())
    return (
        f'[ingest]\nphotos = "{photos or first / "bare"}"\nlogs = "{log or first / "logs/flight.BIN"}"\n'
        f'camera = "{first / "camera.yaml"}"\nmount = {{ {lever}{angles} }}\n{_SITE}{_STAGES}'
    )


def change_photos(
    source: Path,
    folder: Path,
    *,
    prefix: str = "",
    picture: Callable[[Image.Image], Image.Image] | None = None,
    packet: Callable[[str], str] = str,
    later: timedelta = timedelta(0),
    without_place: bool = False,
) -> Path:
    """Copies photos with changed pictures or tags.

    Args:
        source: Folder of the photos.
        folder: Where the changed ones go.
        prefix: In front of their names.
        picture: Changes the picture; None keeps its bytes.
        packet: Changes the XMP packet.
        later: Added to the time.
        without_place: Removes the position from EXIF, so that the one in the XMP packet counts.
    """
    folder.mkdir(parents=True, exist_ok=True)
    for photo in sorted(source.iterdir()):
        with Image.open(photo) as image:
            exif, xmp = image.getexif(), image.info.get("xmp", b"").decode()
            details = exif.get_ifd(IFD.Exif)
            taken = datetime.strptime(details[Base.DateTimeOriginal], _TIME) + later  # noqa: DTZ007
            exif[Base.DateTime] = details[Base.DateTimeOriginal] = taken.strftime(_TIME)
            if without_place:
                for tag in (GPS.GPSLatitude, GPS.GPSLongitude, GPS.GPSLatitudeRef, GPS.GPSLongitudeRef):
                    exif.get_ifd(IFD.GPSInfo).pop(tag)
            changed, quality = (image, "keep") if picture is None else (picture(image), 95)
            tags = {"xmp": packet(xmp).encode()} if xmp else {}
            changed.save(folder / f"{prefix}{photo.name}", "JPEG", quality=quality, exif=exif, **tags)
    return folder


def lens_file(folder: Path, scale: float, distortion: tuple[float, ...] | None = None) -> str:
    """The key for a lens file with a wrong focal length."""
    own = file_calibration(SMALL)
    wrong = replace(own, fx=scale * own.fx, fy=scale * own.fy, distortion=distortion or own.distortion)
    folder.mkdir(parents=True)
    (folder / "lens.yaml").write_text(camera_yaml(wrong), encoding="utf-8")
    return f'camera = "{folder / "lens.yaml"}"\n'


def log_without_gimbal(flights: Flights, folder: Path) -> Path:
    """A log of the flight as if the camera was fixed to the aircraft, looking 20 degrees down."""
    site, frames = Site.from_seed(SEED), len(list((flights.first / "photos").iterdir()))
    poses = logged_poses(simulate_trajectory(site.terrain, frames, SEED), CONSUMER_DRONE, SEED)
    log = simulate_log(site, poses)
    folder.mkdir(parents=True)
    fixed = replace(log, vehicle_rad=log.gimbal_rad - (0.0, PITCH_RAD, 0.0), gimbal_rad=np.empty((0, 3)))
    (folder / "flight.BIN").write_bytes(encode_dataflash(fixed))
    return folder / "flight.BIN"


def log_of_another_flight(folder: Path) -> Path:
    """The log of a longer flight over the same site on another day."""
    site = Site.from_seed(SEED)
    poses = logged_poses(simulate_trajectory(site.terrain, FRAMES + 4, SEED + 1), CONSUMER_DRONE, SEED + 1)
    recording = simulate_log(site, poses)
    folder.mkdir(parents=True)
    day_later = replace(recording, boot_utc_ns=recording.boot_utc_ns + 86_400 * 10**9)
    (folder / "flight.BIN").write_bytes(encode_dataflash(day_later))
    return folder / "flight.BIN"


def no_gimbal(packet: str) -> str:
    """Gimbal angles of 0."""
    return re.sub(r'(Gimbal\w+Degree)=".*?"', r'\1="+0.00"', packet)


def elsewhere(packet: str) -> str:
    """A position 5 km to the north."""
    return re.sub(r'(GpsLatitude)="(.*?)"', lambda found: f'{found[1]}="{float(found[2]) + 0.045:+.10f}"', packet)


def half(image: Image.Image) -> Image.Image:
    """The picture at half its size."""
    return image.resize((image.width // 2, image.height // 2), Image.Resampling.BOX)


def _two_drones(flights: Flights, folder: Path) -> str:
    change_photos(flights.first / "photos", folder)
    return tagged(change_photos(flights.second / "photos", folder, prefix=SECOND))


def _two_sites(flights: Flights, folder: Path) -> str:
    change_photos(flights.first / "photos", folder)
    other = folder.with_name(_OTHER_SITE)
    write_example(other, FEWEST_FRAMES, SEED + 1, 1, OTHER_CAMERA)
    return tagged(change_photos(other / "photos", folder, prefix=SECOND, packet=elsewhere, without_place=True))


def _twice(flights: Flights, folder: Path) -> str:
    change_photos(flights.first / "photos", folder)
    for photo in sorted((flights.first / "photos").iterdir()):
        shutil.copy(photo, folder / f"copy_{photo.name}")
    return tagged(folder)


def _upside_down(flights: Flights, folder: Path) -> str:
    return tagged(
        change_photos(flights.first / "photos", folder, picture=lambda p: p.transpose(Image.Transpose.ROTATE_180))
    )


CASES = (
    Case("lens file 3 % off", lambda f, to: tagged(f.first / "photos", lens_file(to, 1.03))),
    Case(
        "lens file of another camera",
        lambda f, to: tagged(f.first / "photos", lens_file(to, 1.1, (-0.2, 0.05, 0.0, 0.0, 0.0))),
    ),
    Case("mount 20 deg off", lambda f, to: logged(f, log_without_gimbal(f, to), mount={"pitch_deg": -40.0})),
    Case(
        "mount 90 deg off",
        lambda f, to: logged(f, log_without_gimbal(f, to), mount={"pitch_deg": -20.0, "yaw_deg": 90.0}),
    ),
    Case(
        "wrong height datum",
        lambda f, _: (
            tagged(f.first / "photos", datum="ellipsoidal") + f'[fuse]\n[score]\nlidar = "{f.first / "lidar/*.laz"}"\n'
        ),
        last="score",
    ),
    Case("gimbal angles all 0", lambda f, to: tagged(change_photos(f.first / "photos", to, packet=no_gimbal))),
    Case(
        "camera clock off by an hour",
        lambda f, to: logged(f, photos=change_photos(f.first / "bare", to, later=timedelta(hours=1))),
    ),
    Case("photos of two drones", _two_drones),
    Case("photos turned by 180 deg", _upside_down, original_px=lambda p: (SMALL.width - 1, SMALL.height - 1) - p),
    Case(
        "photos at half size",
        lambda f, to: tagged(change_photos(f.first / "photos", to, picture=half)),
        original_px=lambda pixels: 2.0 * pixels + 0.5,
    ),
    Case("photos of another site", _two_sites),
    Case("log of another day", lambda f, to: logged(f, log_of_another_flight(to))),
    Case("every photo twice", _twice),
)


def run_case(case: Case, flights: Flights, folder: Path) -> Result:
    """Runs a case through the command line, in a folder of its own, and compares its depths with the truth."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    (folder / "workflow.toml").write_text(case.prepare(flights, folder / "input"), encoding="utf-8")
    done = epitransfer(
        "run", folder / "workflow.toml", "--out", folder / "run", "--no-strict", "--to", case.last, "--jobs", 1
    )
    said = done.stderr + done.stdout
    (folder / "said.txt").write_text(said, encoding="utf-8")
    if done.returncode:
        return Result(done.returncode, said)
    second = folder / _OTHER_SITE if (folder / _OTHER_SITE).exists() else flights.second
    truths = {"": FlightTruth(flights.first / "truth"), SECOND: FlightTruth(second / "truth")}
    return replace(depth_errors(folder / "run", truths, case.original_px), said=said)


def depth_errors(run: Path, truths: Mapping[str, FlightTruth], original_px: Callable[[Floats], Floats]) -> Result:
    """The errors of a run's kept depths."""
    table = ds.dataset(run / "depths", format="parquet").to_table(
        columns=["frame_id", "u", "v", "depth_m", "sigma_depth_m"],
        filter=(pc.field("method") == "epitransfer") & pc.field("kept"),
    )
    frames, pixels = numpy_column(table, "frame_id"), original_px(numpy_columns(table, ("u", "v")))
    truth_m = np.full(len(frames), np.nan)
    for name in np.unique(frames):
        rows = frames == name
        truth = truths[SECOND if name.startswith(SECOND) else ""]
        truth_m[rows] = truth.depths(name[name.index("DJI") :], pixels[rows])
    depth_m, sigma_m = numpy_columns(table, ("depth_m", "sigma_depth_m")).T
    known = np.isfinite(truth_m)
    if not known.any():
        return Result(0, "")
    error_m = np.abs(depth_m - truth_m)[known]
    one, two = (float(np.mean(error_m <= k * sigma_m[known])) for k in (1.0, 2.0))
    return Result(0, "", float(np.median(error_m / truth_m[known])), (one, two), int(known.sum()))
