"""A scene whose scores are known."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from epitransfer.pipeline.core.flight import TURN
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam, quaternion_from_rotation
from epitransfer.pipeline.core.workers.executors import Executor, SerialExecutor
from epitransfer.schemas import DEPTHS, FRAMES, POSES, REFINED_CAMERAS
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage import Context
from tests.support.flights import camera_row

ORIGIN = {"latitude_deg": 37.5, "longitude_deg": -78.3, "height_m": 120.0}
CAMERA = Camera("brown", 400, 300, 350.0, 350.0, 199.5, 149.5, (-0.05, 0.01, 0.0, 0.0, 0.0))
UNDULATION_M = -33.0
FRAMES_AT = {"f0": (0.0, 0.0), "f1": (0.0, 8.0), "f2": (5.0, 16.0)}
HEIGHT_M = 30.0
# What each method's depth is of the true one, and which share of its pixels it keeps.
METHODS = {"dlt": (1.2, 1.0), "epitransfer": (1.1, 0.75)}


@dataclass
class FakeContext:
    """What the engine lends, in memory and one process."""

    folder: RunFolder
    tables: dict[str, pa.Table]
    settings: dict[str, Any]
    ingest: dict[str, Any]
    shard: int | None = None
    executor: Executor = field(default_factory=SerialExecutor)
    recorded: dict[str, Any] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    items: tuple[int, int] | None = None

    def read(self, name: str) -> pa.Table:
        return self.tables[name]

    def input_path(self, name: str) -> Path:
        return self.folder.root / name

    def output_path(self, name: str) -> Path:
        (self.folder.root / "out" / name).mkdir(parents=True, exist_ok=True)
        return self.folder.root / "out" / name

    @property
    def scratch(self) -> Path:
        # Made anew for every run, as the engine does.
        return Path(tempfile.mkdtemp(dir=self.folder.root))

    @property
    def cache(self) -> Path:
        return self.folder.cache

    def setting(self, key: str) -> Any:
        assert key in STAGES["score"].reads_settings
        return self.settings.get(key, ("epitransfer", "dlt") if key == "depth.methods" else None)

    def facts(self, stage: str) -> Mapping[str, Any]:
        assert stage in STAGES["score"].reads_facts
        return self.ingest

    facts_of, record_facts = Context.facts_of, Context.record_facts

    def record_fact(self, key: str, value: Any) -> None:
        self.recorded[key] = json.loads(json.dumps(value))

    def warn(self, text: str) -> None:
        self.warnings.append(text)

    def record_item_counts(self, total: int, failed: int) -> None:
        self.items = (total, failed)

    def map(self, function: Callable, items: Iterable, *, shard: int, label: str, here: bool = False) -> Iterator[Any]:
        assert label
        assert not here
        listed: Sequence = list(items)
        size = self.shard or shard
        return self.executor.map(function, [listed[i : i + size] for i in range(0, len(listed), size)])


def rotation() -> np.ndarray:
    return enu_from_cam(0.0, np.radians(-40.0), 0.0)


def depth_rows() -> list[dict[str, Any]]:
    rng = np.random.default_rng(1)
    rows = []
    for frame in FRAMES_AT:
        pixels = rng.uniform((10, 10), (390, 290), (400, 2))
        down = -(CAMERA.rays(pixels) @ rotation().T)[:, 2]
        truth = np.where(down > 0.0, HEIGHT_M / down, np.nan)
        for method, (scale, share) in METHODS.items():
            for k, (u, v) in enumerate(pixels):
                depth = scale * truth[k]
                rows.append(
                    {"pair_id": f"{frame}~x", "frame_id": frame, "u": u, "v": v, "src_u": u, "src_v": v,
                     "method": method, "depth_m": depth,
                     "sigma_depth_m": 0.08 * depth, "parallax_deg": 3.0, "kept": k % 4 < 4 * share, "reason": ""}
                )  # fmt: skip
    return rows


def make_context(folder: Path, *, datum: str = "ellipsoidal", **changes: Any) -> FakeContext:
    q = quaternion_from_rotation(rotation())
    poses = [
        {"frame_id": name, "east_m": e, "north_m": n, "up_m": HEIGHT_M, "qw": q[0], "qx": q[1], "qy": q[2], "qz": q[3],
         "problem": ""}
        for name, (e, n) in FRAMES_AT.items()
    ]  # fmt: skip
    frames = [
        {**pose, "image": f"{pose['frame_id']}.jpg", "image_sha256": "", "camera_id": "c", "time_source": "",
         "usable": True, "height_datum": datum, "pose_source": ""}
        for pose in poses
    ]  # fmt: skip
    (folder / "depths").mkdir(exist_ok=True)
    rows = depth_rows()
    half = next(i for i, row in enumerate(rows) if row["frame_id"] == "f1")
    for i, part in enumerate((rows[:half], rows[half:])):
        pq.write_table(DEPTHS.from_rows(part), folder / "depths" / f"part-{i:05d}.parquet")
    tables = {
        "frames": FRAMES.from_rows(frames),
        "poses": POSES.from_rows(
            {**pose, **dict.fromkeys(TURN, 0.0), "cov": np.zeros(36).tolist(), "refined": False} for pose in poses
        ),
        "refined_cameras": REFINED_CAMERAS.from_rows([camera_row("c", CAMERA, refined=True)]),
    }
    facts = {"origin": ORIGIN, "height_datum": datum}
    return FakeContext(
        RunFolder(folder), tables, {"ingest.geoid": UNDULATION_M, "depth.max_range_m": 100.0}, facts, **changes
    )


def scores(context: FakeContext) -> dict[str, Any]:
    return json.loads((context.folder.root / "out" / "scores" / "metrics.json").read_text())
