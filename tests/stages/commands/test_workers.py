"""Which loops a command compiles, and in which processes."""

import os
import subprocess
import sys

import pytest

from epitransfer.stages.engine.registry import name_module
from tests.support.flights import STAGES, change_manifest, copied

pytestmark = pytest.mark.slow

_CODE = """
from epitransfer.stages.engine.registry import name_module
from epitransfer.pipeline.ingest.orientation import quick_sift
from epitransfer.pipeline.refine import track_kernels
from epitransfer.stages.commands import workers
workers.load_kernels(["ingest", "pair"], 2)
for loop in quick_sift._fill_extrema, track_kernels._fill_rows:
    print(len(loop.signatures), len(loop._cache._uncached.signatures))
"""


def test_other_processes_compile_what_the_stages_need_once(tmp_path):
    environment = os.environ | {"NUMBA_CACHE_DIR": str(tmp_path), "XDG_CACHE_HOME": str(tmp_path)}
    for notes in (1, 0):
        done = subprocess.run(
            [sys.executable, "-c", _CODE], env=environment, capture_output=True, text=True, check=True
        )
        assert done.stdout.split() == ["1", "0"] * 2
        assert done.stderr.count("compiling") == notes
    later = [path.name for path in tmp_path.glob("*.bin") if path.name.split(".")[2] in ("match", "fuse", "products")]
    # The orientation matches descriptors.
    assert [name.split(".")[3] for name in later] == ["two_nearest"]


def test_the_loops_of_dense_are_ready_before_its_workers_start():
    code = """
from epitransfer.pipeline.products.stereo import consistency, edge_kernels, sweep_kernels, walls
from epitransfer.stages.commands import workers
workers.load_kernels(["dense"], 1)
for loop in sweep_kernels.pick_of_three, walls._grow, consistency._compare, edge_kernels.score_pixels:
    print(len(loop.signatures))
"""
    assert subprocess.check_output([sys.executable, "-c", code], text=True).split() == ["1"] * 4


@pytest.mark.parametrize(
    ("stage", "jobs", "unused"),
    [("pair", 2, {"cv2", "shapely"}), ("depth", 1, {"shapely", "scipy.ndimage"}), ("report", 1, {"laspy"})],
)
def test_a_stage_imports_no_other_stage_of_the_map(small_run, tmp_path, stage, jobs, unused):
    run = copied(small_run, tmp_path / "run")
    change_manifest(run, lambda manifest: manifest["stages"][stage].update(version=0))
    code = (
        "import sys; from epitransfer.stages.commands.app import run; assert not run(sys.argv[1:]); print(*sys.modules)"
    )
    imported = {*subprocess.check_output([sys.executable, "-c", code, stage, run, f"--jobs={jobs}"], text=True).split()}
    assert imported & {name_module(name) for name in STAGES} == {name_module(stage)}
    assert not imported & {"pandas", "scipy.optimize", *unused}
