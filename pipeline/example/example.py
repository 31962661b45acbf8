"""Writes the example flight: photos, logs, LiDAR tiles, control points, truth and workflows."""

from __future__ import annotations

import errno
import io
import json
import shutil
import tempfile
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from datetime import timedelta
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import ResourceError, UsageError
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import gimbal_angles, quaternion_from_rotation
from epitransfer.pipeline.core.workers.executors import local_executor
from epitransfer.pipeline.example.dataflash_log import encode_dataflash
from epitransfer.pipeline.example.flight import (
    ALL_ERRORS,
    CONSUMER_DRONE,
    FEWEST_FRAMES,
    LEVER_ARM_M,
    READOUT_S,
    PlantedErrors,
    PoseNoise,
    Trajectory,
    frame_id,
    logged_poses,
    simulate_log,
    simulate_trajectory,
)
from epitransfer.pipeline.example.photos import LoggedPose, save_photo, save_untagged_photo
from epitransfer.pipeline.example.renderer import (
    CAMERA,
    Renderer,
    Shader,
    add_sensor_noise,
    camera_rays,
    file_calibration,
)
from epitransfer.pipeline.example.site import COMPOUND_CRS, UNDULATION_M, Site, navd88_height
from epitransfer.pipeline.example.survey import (
    GcpObservation,
    gcp_list,
    project_control_points,
    simulate_lidar_survey,
    write_tiles,
)

# Mantissa bits of a float32 that are kept: the relative error is 1.2e-4 at most, and the files are a third as large.
_KEPT_BITS = 12
POSE_COLUMNS = (
    *("frame_id", "leg", "time", "east_m", "north_m", "up_m", "qw", "qx", "qy", "qz", "yaw_deg", "pitch_deg"),
    *("roll_deg", "latitude_deg", "longitude_deg", "height_m"),
)


def save_depth(path: Path, depth_m: Floats) -> None:
    """Writes a depth map, (height, width) m, as .npz with float32 rounded to 12 bits; the same bytes every time."""
    bits = depth_m.astype(np.float32).view(np.uint32)
    spare = np.uint32(np.finfo(np.float32).nmant - _KEPT_BITS)
    rounded = ((bits + (np.uint32(1) << (spare - np.uint32(1)))) >> spare) << spare
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        data = io.BytesIO()
        np.lib.format.write_array(data, rounded.view(np.float32), allow_pickle=False)
        archive.writestr(zipfile.ZipInfo("depth_m.npy"), data.getvalue(), zipfile.ZIP_DEFLATED, 1)


def poses_csv(site: Site, true_poses: Trajectory) -> str:
    """The true poses: ENU of the site's frame, attitude enu_from_cam (RDF), ellipsoidal heights."""
    quaternions = quaternion_from_rotation(true_poses.rotation_enu_from_cam)
    angles_deg = np.degrees(gimbal_angles(true_poses.rotation_enu_from_cam))
    latitude, longitude, height = site.frame.geodetic_from_enu(true_poses.centre_in_enu_m)
    rows: list[tuple[str, ...]] = [POSE_COLUMNS]
    for i in range(len(true_poses)):
        numbers = (*true_poses.centre_in_enu_m[i], *quaternions[i], *angles_deg[i])
        rows.append(
            (
                *(frame_id(i), true_poses.leg[i], true_poses.exposure(i).isoformat(timespec="milliseconds")),
                *(f"{value:.12g}" for value in numbers),
                *(f"{latitude[i]:.12f}", f"{longitude[i]:.12f}", f"{height[i]:.6f}"),
            )
        )
    return "".join(",".join(row) + "\n" for row in rows)


def site_json(flight: SyntheticFlight, observations: list[GcpObservation]) -> str:
    """All parameters of a flight, as JSON."""
    site, true_poses = flight.site, flight.true_poses
    facts: dict[str, Any] = {
        "seed": site.seed,
        "frames": len(true_poses),
        "first_exposure": true_poses.exposure(0).isoformat(),
        "frame_enu": {name: getattr(site.frame, name) for name in ("latitude_deg", "longitude_deg", "height_m")}
        | {"height_datum": "ellipsoid"},
        "crs": COMPOUND_CRS,
        "undulation_m": UNDULATION_M,
        "pixel_convention": "pixel (0, 0) is the centre of the top-left pixel",
        "depth": "z in the camera frame (right-down-forward), m, at the pixels' centres, from the camera centre at the "
        "exposure of the pixel's row (camera.json); inf for the sky",
        "camera": asdict(flight.camera),
        "pose_noise": asdict(flight.noise),
        "hills": [asdict(hill) for hill in site.terrain.hills],
        "solids": [
            {"kind": type(solid).__name__.lower()}
            | {name: value for name, value in asdict(solid).items() if name not in {"side", "top"}}
            for solid in site.solids
        ],
        "control_points": [
            {
                "name": f"gcp{k + 1:02d}",
                "p_in_enu_m": [float(x) for x in p],
                "frames": [frame_id(o.frame) for o in observations if o.point == k],
            }
            for k, p in enumerate(site.control_in_enu_m)
        ],
    }
    return json.dumps(facts, indent=1, default=np.ndarray.tolist) + "\n"


MOST_FRAMES = 9999
# Time of the camera's clock minus UTC, for the photos without tags.
CLOCK_ERROR_S = -37.0
CAMERA_FILE, LOG_FILE = "camera.yaml", "logs/flight.BIN"
# A translation needs three points.
_FEWEST_CONTROL = 3
_STILLS = 'photos = "photos"\nheight_datum = "navd88"\n'
_BARE = f"""\
# The camera's clock is {CLOCK_ERROR_S:g} s off and one photo is missing; two triggers left no photo.
photos = "bare"
logs = "{LOG_FILE}"
camera = "{CAMERA_FILE}"
mount = {{ lever_arm_m = {list(LEVER_ARM_M)} }}   # antenna to camera: forward, right, down
"""
_CONTROL = """\
control_points = "gcp_list.txt"
control_height_datum = "navd88"
"""
_WORKFLOW = f"""\
# {{title}}:
#     epitransfer run {{name}} --out run
# Heights above NAVD 88 are {-UNDULATION_M:g} m above the ellipsoid here.

[ingest]
{{sources}}geoid = {UNDULATION_M:.1f}
crs = "{COMPOUND_CRS}"

[pair]
baseline_m = [3.0, 16.0]

[match]

[refine]
mode = "flight"

[depth]
methods = ["epitransfer", "dlt", "epitransfer-lateral", "epitransfer-vertical"]

[fuse]

[score]
lidar = "lidar/*.laz"
max_range_m = 100.0  # as in the paper
"""


def camera_yaml(camera: Camera) -> str:
    """The camera as a YAML file of ROS's camera_calibration."""
    k = camera.calibration_matrix.ravel()
    return (
        f"image_width: {camera.width}\nimage_height: {camera.height}\ncamera_name: simulated\n"
        f"camera_matrix:\n  rows: 3\n  cols: 3\n  data: [{', '.join(f'{v:.12g}' for v in k)}]\n"
        "distortion_model: plumb_bob\n"
        f"distortion_coefficients:\n  rows: 1\n  cols: {len(camera.distortion)}\n"
        f"  data: [{', '.join(f'{v:.12g}' for v in camera.distortion)}]\n"
    )


@dataclass(frozen=True, slots=True)
class ExampleSummary:
    """The contents of the example."""

    directory: Path
    frames: int
    lidar_points: int  # number of returns in the tiles
    control_observations: int  # number of lines in the control point list


@dataclass(frozen=True)
class SyntheticFlight:
    """A flight to render and to write."""

    folder: Path
    site: Site
    camera: Camera
    calibration: Camera  # the camera as the photos and files describe it
    true_poses: Trajectory
    noise: PoseNoise  # sigmas of the errors of the logged poses
    readout_s: float  # time from the exposure of the first row to that of the last

    @classmethod
    def simulate(
        cls, folder: Path, site: Site, camera: Camera, true_poses: Trajectory, errors: PlantedErrors
    ) -> SyntheticFlight:
        """A flight with the errors of its log, its lens file and its shutter."""
        noise = CONSUMER_DRONE if errors.drift else replace(CONSUMER_DRONE, drift_m=0.0)
        calibration = file_calibration(camera) if errors.lens else camera
        return cls(folder, site, camera, calibration, true_poses, noise, READOUT_S if errors.shutter else 0.0)

    @cached_property
    def logged(self) -> Trajectory:
        """The poses as the photos and logs have them."""
        return logged_poses(self.true_poses, self.noise, self.site.seed)

    @property
    def row_motion_m(self) -> Floats:
        """(n, 3) how far the camera moves from one row to the next, ENU."""
        return self.true_poses.velocity_m_s * (self.readout_s / (self.camera.height - 1))

    def write_photos(self, jobs: int) -> None:
        """Renders all photos; each process gets every `jobs`-th frame. Photos without tags need the folder `bare`."""
        for name in ("photos", "truth/depth"):
            (self.folder / name).mkdir(parents=True)
        count = min(jobs, len(self.true_poses))
        with local_executor(count) as executor:
            executor.prepare(__name__)
            for _ in executor.map(_render, [(self, slice(first, None, count)) for first in range(count)]):
                pass

    def write_truth(self) -> tuple[list[GcpObservation], int]:
        """Writes LiDAR tiles and truth; returns the observations of control points and the number of returns."""
        (self.folder / "lidar").mkdir()
        returns = simulate_lidar_survey(self.site)
        write_tiles(self.site, returns, self.folder / "lidar")
        observations = project_control_points(self.site, self.camera, self.true_poses, self.row_motion_m)
        texts = {
            "poses.csv": poses_csv(self.site, self.true_poses),
            "site.json": site_json(self, observations),
            "camera.json": self.camera_json(),
        }
        for name, text in texts.items():
            (self.folder / "truth" / name).write_text(text, encoding="utf-8")
        return observations, len(returns.line)

    def camera_json(self) -> str:
        """The true lens and shutter, as JSON."""
        facts = {
            "lens": asdict(self.camera),
            "lens_in_files": asdict(self.calibration),
            "readout_s": self.readout_s,
            "shutter": "rows are exposed from top to bottom; time and pose of a frame are those of its middle row",
            "velocity_enu_m_s": {
                frame_id(i): v.tolist() for i, v in enumerate(np.round(self.true_poses.velocity_m_s, 9))
            },
        }
        return json.dumps(facts, indent=1) + "\n"


def write_example(
    directory: Path,
    frames: int = 24,
    seed: int = 7,
    jobs: int = 1,
    camera: Camera = CAMERA,
    errors: PlantedErrors = ALL_ERRORS,
) -> ExampleSummary:
    """Writes the example; the folder appears complete or not at all, with the same bytes for any number of jobs."""
    _check_numbers(frames, seed, jobs)
    with new_folder(directory) as beside:
        site = Site.from_seed(seed)
        true_poses = simulate_trajectory(site.terrain, frames, seed)
        flight = SyntheticFlight.simulate(beside, site, camera, true_poses, errors)
        (beside / "bare").mkdir()
        flight.write_photos(jobs)
        observations, returns = flight.write_truth()
        control = len({seen.point for seen in observations}) >= _FEWEST_CONTROL
        title = "The synthetic flight of this folder, from photos to scored points"
        stills = _WORKFLOW.format(name="workflow.toml", title=title, sources=_STILLS)
        title = "The flight from photos without tags and an ArduPilot DataFlash log"
        texts = {
            "gcp_list.txt": gcp_list(site, observations),
            CAMERA_FILE: camera_yaml(flight.calibration),
            "workflow.toml": f"{stills}{_CONTROL * control}\n[report]\n",
            "workflow_bin.toml": _WORKFLOW.format(name="workflow_bin.toml", title=title, sources=_BARE),
        }
        for name, text in texts.items():
            (beside / name).write_text(text, encoding="utf-8")
        (beside / LOG_FILE).parent.mkdir()
        (beside / LOG_FILE).write_bytes(encode_dataflash(simulate_log(site, flight.logged)))
    return ExampleSummary(directory.resolve(), frames, returns, len(observations))


def logged_pose(site: Site, poses: Trajectory, index: int) -> LoggedPose:
    """The pose in a frame's tags; the take-off point is the ground at the origin."""
    centre = poses.centre_in_enu_m[index]
    latitude, longitude, height = site.frame.geodetic_from_enu(centre)
    return LoggedPose(
        time=poses.exposure(index),
        latitude_deg=float(latitude),
        longitude_deg=float(longitude),
        navd88_m=float(navd88_height(height)),
        above_takeoff_m=float(centre[2] - site.terrain.height(0.0, 0.0)),
        gimbal_rad=poses.angles_rad[index],
    )


def _check_numbers(frames: int, seed: int, jobs: int) -> None:
    if not FEWEST_FRAMES <= frames <= MOST_FRAMES:
        raise UsageError(
            "E-EXAMPLE-01",
            "the number of frames is out of range",
            where="--frames",
            found=str(frames),
            expected=f"{FEWEST_FRAMES} to {MOST_FRAMES}",
            hint=f"choose --frames from {FEWEST_FRAMES} to {MOST_FRAMES}",
        )
    if seed < 0 or jobs < 1:
        raise UsageError(
            "E-EXAMPLE-02",
            "the seed must be 0 or more, and jobs 1 or more",
            found=f"seed {seed}, jobs {jobs}",
            expected="--seed 0 or more, --jobs 1 or more",
        )


@contextmanager
def new_folder(directory: Path) -> Iterator[Path]:
    """Yields a temporary folder that is renamed to `directory` at the end, or removed after an error."""
    directory = directory.resolve()
    if directory == Path.cwd():
        raise UsageError(
            "E-EXAMPLE-05",
            "the example cannot replace the folder you are in",
            where=str(directory),
            hint="choose a subfolder: epitransfer example flight",
        )
    try:
        if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
            raise UsageError(
                "E-EXAMPLE-03",
                "the folder for the example is not empty",
                where=str(directory),
                expected="an empty or new folder",
                hint="choose another folder, or remove this one first",
            )
        directory.parent.mkdir(parents=True, exist_ok=True)
        beside = Path(tempfile.mkdtemp(prefix=f".{directory.name}.", dir=directory.parent))
        try:
            beside.chmod(0o755)
            yield beside
            beside.rename(directory)
        finally:
            shutil.rmtree(beside, ignore_errors=True)
    except OSError as error:
        full = error.errno in {errno.ENOSPC, errno.EDQUOT}
        raise ResourceError(
            "E-EXAMPLE-04",
            "the disk is full" if full else "the example cannot be written",
            where=str(error.filename or directory),
            found=error.strerror or str(error),
            hint="free some space: 24 frames need about 130 MB" if full else "choose a folder that you can write to",
        ) from error


def _render(job: tuple[SyntheticFlight, slice]) -> None:
    """Renders some frames of a flight, so that each process prepares site and rays only once."""
    flight, frames = job
    site, true_poses, calibration = flight.site, flight.true_poses, flight.calibration
    renderer = Renderer(flight.camera, camera_rays(flight.camera), Shader.from_site(site))
    rotations, bare = true_poses.rotation_enu_from_cam, flight.folder / "bare"
    for index in range(len(true_poses))[frames]:
        motion = flight.row_motion_m[index] if flight.readout_s else None
        picture, depth = renderer.render(rotations[index], true_poses.centre_in_enu_m[index], motion)
        image = add_sensor_noise(picture, np.random.default_rng([site.seed, 6, index]))
        name = frame_id(index)
        pose = logged_pose(site, flight.logged, index)
        save_photo(flight.folder / "photos" / f"{name}.JPG", image, calibration, pose)
        # One photo is missing on the card.
        if bare.exists() and index != len(true_poses) // 4:
            shown = true_poses.exposure(index) + timedelta(seconds=CLOCK_ERROR_S)
            save_untagged_photo(bare / f"{name}.JPG", image, calibration, shown)
        save_depth(flight.folder / "truth" / "depth" / f"{name}.npz", depth)
