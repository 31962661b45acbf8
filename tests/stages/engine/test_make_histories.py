"""After any history of a run folder, `make` gives the files and the exit code that it gives in a fresh one."""

import os
import random
import re
import shutil
import subprocess
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import pytest

from epitransfer.stages.engine.run_folder import RunFolder
from tests.support import fuzzing
from tests.support.flights import epitransfer, tree
from tests.support.interruptions import Killed, killed_at

pytestmark = [pytest.mark.slow, pytest.mark.skipif(shutil.which("make") is None, reason="no make")]

WORKFLOW = """
[ingest]
photos = "photos"
height_datum = "navd88"
geoid = -33
[pair]
[match]
[refine]
[depth]
[fuse]
[report]
[export]
folder = "out"
files = [{ to = "points.parquet" }, { to = "dsm.tif" }]
"""
RELEASED_MAKEFILE = Path(__file__).parents[2] / "data" / "flight_0.5.0.mk"
BY_HAND = (
    "run --out run --dense --set dense.max_image_px=128",
    "run --out run --reference tiles --to fuse",
    "run --out run --lidar tiles",
    "run --out run --set accept=none",
    "run --photos photos --out run --to pair",
    "run flight.toml --out run --set fuse.voxel_m=2",
    "run --out run --set ingest.flight_id=mine --set ingest.crs=EPSG:32618 --to fuse",
    "dense run --set dense.max_image_px=128",
    "match run --set match.spacing_px=30",
    "depth run --set depth.max_range_m=60",
    "surface run --set surface.fill_holes=true",
    "orthophoto run --set orthophoto.cell_m=1",
    "report run --set report.title=Mine",
    "export run --to mine.laz --overwrite",
)


class State(NamedTuple):
    photos: int
    accept: str
    passes: bool


STATES = (
    State(3, "", passes=True),
    State(4, "[accept]\ncoverage = 0.01", passes=True),
    State(3, "[accept]\nwithin_m = 0.0001", passes=False),
)


def set_inputs(flight, site, state):
    shutil.rmtree(site / "photos", ignore_errors=True)
    (site / "photos").mkdir(parents=True)
    for photo in sorted((flight / "photos").iterdir())[: state.photos]:
        shutil.copy2(photo, site / "photos")
    (site / "flight.toml").write_text(WORKFLOW + state.accept)


def copy_site(site, place):
    """Until it reads its own workflow, the copy names the files of the original."""
    shutil.copytree(site, place, symlinks=True)
    epitransfer("run", "flight.toml", "--out", "run", "--to", "ingest", cwd=place).check_returncode()
    return place


def read_report(site):
    """Without the times of processing."""
    page = (site / "run/report/index.html").read_text("utf-8")
    return re.sub(r"(?s)<caption>Stages.*?</table>", "", page).splitlines()


@pytest.fixture
def make(commands):
    variables = os.environ | {"PATH": f"{commands}{os.pathsep}{os.environ['PATH']}", "MAKEFLAGS": ""}

    def call(site, *words):
        command = ["make", "OPTIONS=--jobs=1", *words]
        return subprocess.run(command, cwd=site, env=variables, capture_output=True, text=True, check=False)

    return call


@pytest.fixture
def fresh(small_flight, build_once, make):
    def find(state):
        def build(site):
            set_inputs(small_flight, site, state)
            epitransfer("init", site).check_returncode()
            (site / "tiles").symlink_to(small_flight / "lidar")
            done = make(site)
            assert (done.returncode == 0, (site / "out").exists()) == (state.passes, state.passes), done.stderr
            assert len(re.findall(r"(?m)^fuse ", done.stdout + done.stderr)) == 1

        return build_once(f"made-{STATES.index(state)}", build)

    return find


@pytest.mark.fuzz
def test_random_histories(small_flight, fresh, make, tmp_path):
    for seed in range(fuzzing.mutations_wanted(200) // 100):
        draw = random.Random(seed)  # noqa: S311 - no secret
        state = draw.choice(STATES)
        site = copy_site(fresh(state), tmp_path / str(seed))
        history = [f"seed {seed}"]
        for words in draw.sample(BY_HAND, 2):
            kill = killed_at(draw.randint(1, 12)) if draw.random() < 0.3 else nullcontext()
            history.append(words)
            with suppress(Killed), kill:
                done = epitransfer(*words.split(), "--jobs", 1, cwd=site)
                assert done.returncode != 1, (history, done.stderr)
            if draw.random() < 0.3:
                state = draw.choice(STATES)
                set_inputs(small_flight, site, state)
        expected = tree((fresh(state) if state.passes else site) / "out")
        done = make(site, *draw.choice([(), (), ("-f", RELEASED_MAKEFILE)]))
        assert done.returncode == 0 if state.passes else "Error 8" in done.stderr, (history, done.stderr)
        assert tree(site / "out") == expected, history
        assert tree(site / "run/points") == tree(fresh(state) / "run/points"), history
        assert read_report(site) == read_report(fresh(state)), history
        shutil.rmtree(site)


def test_a_commit_that_a_kill_left_pending_is_due(fresh, tmp_path):
    site = copy_site(fresh(STATES[0]), tmp_path / "site")
    with suppress(Killed), mock.patch.object(RunFolder, "_publish", side_effect=Killed):
        epitransfer("fuse", "run", "--set", "fuse.voxel_m=2", "--jobs", 1, cwd=site)
    states = epitransfer("status", "run", "--workflow", "flight.toml", "--check", cwd=site).stdout
    assert re.search(r"(?m)^depth +fresh.*\nfuse +stale +a run was stopped", states)


def test_a_map_that_fails_does_so_each_time_and_everywhere(fresh, make, tmp_path):
    site = copy_site(fresh(STATES[2]), tmp_path / "site")
    for makefile in ("Makefile", RELEASED_MAKEFILE):
        assert "Error 8" in make(site, "-f", makefile).stderr
    for words in ("run --out run", "status run --check", "collect run --to all", "export run --to a.csv"):
        done = epitransfer(*words.split(), "--json", cwd=site)
        assert done.returncode == 8
        assert "accept.within_m = 0.0001" in done.stdout
    assert not any((site / name).exists() for name in ("out", "all", "a.csv"))


def test_results_of_a_hint_are_named_and_kept(fresh, make, tmp_path):
    site = copy_site(fresh(STATES[0]), tmp_path / "site")
    assert "in flight.toml, under [ingest]: logs = " in epitransfer("run", "--logs", "a.BIN", cwd=site).stderr
    epitransfer(*BY_HAND[0].split(), cwd=site).check_returncode()
    said = make(site).stderr
    assert re.search(r"warning: .*no longer set: dense.max_image_px=128\.", said)
    assert "note: the workflow has no [dense]" in said
    assert tree(site / "out") == tree(fresh(STATES[0]) / "out")
    epitransfer("export", "run", "--product", "Dense", "--to", "dense.ply", cwd=site).check_returncode()
    (site / "flight.toml").write_text(f"{WORKFLOW}[dense]\nmax_image_px = 128")
    assert "dense       up to date" in make(site, "dense").stderr
    (site / "flight.toml").write_text(WORKFLOW)
    assert "no longer set" not in make(site, "configure").stderr


def test_a_flight_with_more_or_fewer_photos_replaces_itself(fresh, tmp_path):
    def collect(*states):
        epitransfer("collect", *(fresh(state) / "run" for state in states), "--to", tmp_path).check_returncode()
        return {file.stem for file in tmp_path.glob("items/*")}, len(list(tmp_path.glob("points/*")))

    fewer, _ = collect(STATES[0])
    more, folders = collect(STATES[1])
    assert (len(more - fewer), len(more), folders) == (1, 1, 1)
    assert collect(STATES[0]) == (fewer, 1)
    assert collect(*STATES[:2]) == (fewer | more, 2)
