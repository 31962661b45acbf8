"""COLMAP at its fastest on a whole flight: 1600 px, 12 spatial neighbours, RADIAL, global mapper, one thread.

usage: python -m benchmarks.support.colmap_flight FLIGHT WORK

FLIGHT is a folder of `make data`. WORK is an empty folder; the models are left in WORK/models. Positions only choose
the pairs; without them each photo is matched with the next one by name. The focal length starts from the tags, or
from FLIGHT/camera.yaml.
"""

from __future__ import annotations

import csv
import sys
from pathlib import Path

import pycolmap
import yaml

LONG_SIDE_PX = 1600
_SEED = 0
_LOCAL = ("x_m", "y_m", "z_m")
_GEODETIC = (("latitude", "longitude", "altitude"), ("lat", "lon", "gps_height"), ("lat", "lon", "above_home_m"))
_NEIGHBOURS = 12
# The fewest, and so the quickest; it maps all of copr.
_NEXT_PHOTOS = 1


def _extract(database: Path, flight: Path) -> None:
    reader = pycolmap.ImageReaderOptions(camera_model="RADIAL")
    mode = pycolmap.CameraMode.AUTO
    if (calibration := flight / "camera.yaml").exists():
        focal, _, cx, _, _, cy, *_ = yaml.safe_load(calibration.read_bytes())["camera_matrix"]["data"]
        reader.camera_params, mode = f"{focal},{cx + 0.5},{cy + 0.5},0,0", pycolmap.CameraMode.SINGLE
    options = pycolmap.FeatureExtractionOptions(num_threads=1, use_gpu=False, max_image_size=LONG_SIDE_PX)
    pycolmap.extract_features(
        database, flight / "photos", camera_mode=mode, reader_options=reader, extraction_options=options,
        device=pycolmap.Device.cpu,
    )  # fmt: skip


def _read_positions(trajectory: Path, stems: list[str]) -> dict[str, dict[str, str]]:
    """The row of each photo: by its name in a CSV file, or by its time in s or ns in a TUM file."""
    lines = trajectory.read_text(encoding="utf-8").splitlines()
    if trajectory.suffix == ".csv":
        return {Path(row.get("image") or row["image_name"]).stem: row for row in csv.DictReader(lines)}
    rows = list(csv.DictReader(lines, ("time", "x_m", "y_m", "z_m"), delimiter=" ", skipinitialspace=True))
    times_s = {stem: float(stem) / (1e9 if stem.isdigit() else 1.0) for stem in stems}
    return {stem: min(rows, key=lambda row: abs(float(row["time"]) - time_s)) for stem, time_s in times_s.items()}


def _write_positions(database: Path, trajectory: Path) -> None:
    systems = pycolmap.PosePriorCoordinateSystem
    with pycolmap.Database.open(database) as tables:
        tables.clear_pose_priors()
        images = tables.read_all_images()
        rows = _read_positions(trajectory, [Path(image.name).stem for image in images])
        for image in images:
            row = rows[Path(image.name).stem]
            columns = next(names for names in (_LOCAL, *_GEODETIC) if set(names) <= row.keys())
            prior = pycolmap.PosePrior()
            prior.corr_data_id, prior.position = image.data_id, [float(row[column]) for column in columns]
            prior.coordinate_system = systems.CARTESIAN if columns == _LOCAL else systems.WGS84
            tables.write_pose_prior(prior)


def _match(database: Path) -> None:
    verification = pycolmap.TwoViewGeometryOptions()
    verification.ransac.random_seed = _SEED
    matching = pycolmap.FeatureMatchingOptions(num_threads=1, use_gpu=False)
    with pycolmap.Database.open(database) as tables:
        # A prior may hold only the direction of gravity.
        has_positions = any(prior.has_position() for prior in tables.read_all_pose_priors())
    if has_positions:
        nearest = pycolmap.SpatialPairingOptions(num_threads=1, max_num_neighbors=_NEIGHBOURS)
        pycolmap.match_spatial(database, matching, nearest, verification, pycolmap.Device.cpu)
    else:
        in_order = pycolmap.SequentialPairingOptions(num_threads=1, overlap=_NEXT_PHOTOS, quadratic_overlap=False)
        pycolmap.match_sequential(database, matching, in_order, verification, pycolmap.Device.cpu)


def main(flight: Path, work: Path) -> None:
    """Extracts, matches and maps."""
    database = work / "database.db"
    _extract(database, flight)
    for name in ("ImageGeolocation.csv", "poses.csv", "positions.csv", "trajectory.txt"):
        if (trajectory := flight / name).exists():
            _write_positions(database, trajectory)
    _match(database)
    (work / "models").mkdir()
    options = pycolmap.GlobalPipelineOptions(num_threads=1, random_seed=_SEED)
    pycolmap.global_mapping(database, flight / "photos", work / "models", options)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: python -m benchmarks.support.colmap_flight FLIGHT WORK")
    main(Path(sys.argv[1]), Path(sys.argv[2]))
