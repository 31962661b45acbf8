"""COLMAP at its fastest on a whole flight: 1600 px, 12 spatial neighbours, RADIAL, global mapper, one thread.

usage: python -m benchmarks.support.colmap_flight FLIGHT WORK

FLIGHT is a folder of `make data`. WORK is an empty folder; the models are left in WORK/models. Positions only choose
the pairs. The focal length starts from the tags, or from FLIGHT/camera.yaml.
"""

from __future__ import annotations

import csv
import sys
from pathlib import Path

import pycolmap
import yaml

LONG_SIDE_PX = 1600
_SEED = 0
_NEIGHBOURS = 12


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


def _write_positions(database: Path, trajectory: Path) -> None:
    listed = csv.DictReader(trajectory.read_text(encoding="utf-8").splitlines())
    rows = {Path(row.get("image") or row["image_name"]).stem: row for row in listed}
    systems = pycolmap.PosePriorCoordinateSystem
    with pycolmap.Database.open(database) as tables:
        tables.clear_pose_priors()
        for image in tables.read_all_images():
            row = rows[Path(image.name).stem]
            local = "x_m" in row
            columns = ("x_m", "y_m", "z_m") if local else ("lat", "lon", "gps_height")
            prior = pycolmap.PosePrior()
            prior.corr_data_id, prior.position = image.data_id, [float(row[column]) for column in columns]
            prior.coordinate_system = systems.CARTESIAN if local else systems.WGS84
            tables.write_pose_prior(prior)


def main(flight: Path, work: Path) -> None:
    """Extracts, matches and maps."""
    database = work / "database.db"
    _extract(database, flight)
    for trajectory in (flight / "ImageGeolocation.csv", flight / "poses.csv"):
        if trajectory.exists():
            _write_positions(database, trajectory)
    verification = pycolmap.TwoViewGeometryOptions()
    verification.ransac.random_seed = _SEED
    pycolmap.match_spatial(
        database,
        pycolmap.FeatureMatchingOptions(num_threads=1, use_gpu=False),
        pycolmap.SpatialPairingOptions(num_threads=1, max_num_neighbors=_NEIGHBOURS),
        verification,
        pycolmap.Device.cpu,
    )
    (work / "models").mkdir()
    options = pycolmap.GlobalPipelineOptions(num_threads=1, random_seed=_SEED)
    pycolmap.global_mapping(database, flight / "photos", work / "models", options)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: python -m benchmarks.support.colmap_flight FLIGHT WORK")
    main(Path(sys.argv[1]), Path(sys.argv[2]))
