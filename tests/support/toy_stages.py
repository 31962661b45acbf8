"""Two small stages, for tests of the engine."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import numpy as np
import pyarrow as pa
from pydantic import Field

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.files.datasets import map_to_dataset
from epitransfer.pipeline.core.progress import ProgressReporter
from epitransfer.pipeline.core.settings import StageConfig
from epitransfer.pipeline.core.workers.executors import Executor, SerialExecutor
from epitransfer.schemas import CLOCKS, MATCHES
from epitransfer.stages.engine.config import Configuration, resolve_configuration
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.runner import run_stage, stage_state
from epitransfer.stages.engine.stage import Context, Stage


class MakeConfig(StageConfig):
    rows: int = 10
    source: str = Field("", json_schema_extra={"path": True})

    def source_files(self) -> list[Path]:
        return [Path(self.source)] if self.source else []


class UseConfig(StageConfig):
    scale: float = 2.0
    fail: bool = False


def clocks(rows: int) -> pa.Table:
    row = {"clock_id": "", "source": "", "method": "", "offset_s": 0.0, "drift_ppm": 0.0, "anchors": 0, "problem": ""}
    return CLOCKS.from_rows([{**row, "clock_id": str(i), "offset_s": float(i)} for i in range(rows)])


def make(config: MakeConfig, context: Context) -> str:
    context.write("clocks", clocks(config.rows))
    context.record_fact("rows", config.rows)
    return f"{config.rows} rows"


def part(scale: float, items: Sequence[int]) -> pa.Table:
    rng = np.random.default_rng(list(items))
    n = len(items)
    pixels = {name: rng.normal(size=n) * scale for name in ("ref_u", "ref_v", "src_u", "src_v")}
    one = np.ones(n, np.float32)
    covariance = dict.fromkeys(("cov_uu", "cov_uv", "cov_vv"), one)
    known = {"pair_id": [str(i) for i in items], "matcher": ["sift"] * n, "score": one, "inlier": [True] * n}
    return MATCHES.from_columns({**known, **pixels, **covariance})


def use(config: UseConfig, context: Context) -> str:
    items = [int(x) for x in context.read("clocks").column("offset_s").to_pylist()]
    map_to_dataset(
        context, context.output_path("matches"), "matches", partial(part, config.scale), items, shard=3, label="rows"
    )
    if config.fail:
        raise EmptyResultError("E-TEST-01", "nothing")
    return "used"


# Named after real stages, so that the outputs are tables that the engine knows.
MAKE = Stage("ingest", 1, MakeConfig, (), ("clocks",), make)
USE = Stage("match", 1, UseConfig, ("clocks",), ("matches",), use, reads_settings=("ingest.rows",))
MODELS: dict[str, type[StageConfig]] = {"ingest": MakeConfig, "match": UseConfig}


def configuration(**values: dict[str, object]) -> Configuration:
    return resolve_configuration(
        [("test", {"ingest": values.get("ingest", {}), "match": values.get("match", {})})], MODELS
    )


def run_both(folder: RunFolder, config: Configuration, executor: Executor | None = None) -> None:
    with folder.lock(), executor or SerialExecutor() as worker:
        for stage in (MAKE, USE):
            if stage_state(stage, folder, config).status != "fresh":
                run_stage(stage, folder, config, worker, ProgressReporter())


def content(path: Path) -> dict[str, bytes]:
    """Every file of a table or dataset, by name."""
    return {file.name: file.read_bytes() for file in ([path] if path.is_file() else path.iterdir())}


def status(folder: RunFolder, config: Configuration) -> list[tuple[str, str]]:
    states = [stage_state(stage, folder, config) for stage in (MAKE, USE)]
    return [(state.status, state.reason) for state in states]
