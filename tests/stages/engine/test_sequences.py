"""Random stages, exports, changed inputs and interruptions give the bytes of a clean run, or a named error.

The oracle is a set of clean runs, one for each state of the inputs. A result may be that of an earlier state, but never
anything in between. At the end, one `run` must give the clean bytes of the present state.
"""

from __future__ import annotations

import os
import random
import re
import shutil
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import cache
from pathlib import Path

import pytest

from epitransfer.pipeline.core.stage_records import MISSING
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support import fuzzing
from tests.support.flights import BuildOnce, epitransfer, leftovers, outputs, tree
from tests.support.interruptions import Killed, killed_at

pytestmark = [pytest.mark.slow, pytest.mark.fuzz]

STAGES = ("ingest", "pair", "match", "refine", "depth", "fuse", "dense")
FILES = {"p.csv": "points", "d.ply": "dense", "m.colmap": "points"}
# Photos, match.spacing_px and ingest.crs. The fourth photo moves the origin of the run.
State = tuple[int, int, str]
STATES: tuple[State, ...] = ((3, 24, "auto"), (4, 24, "auto"), (3, 30, "auto"), (3, 24, "EPSG:32618"))
STEPS = 14


def set_inputs(flight: Path, site: Path, state: State) -> Path:
    """Makes photos and workflow those of a state; returns the workflow."""
    photos, spacing_px, crs = state
    (site / "photos").mkdir(parents=True, exist_ok=True)
    for number, photo in enumerate(sorted((flight / "photos").iterdir())):
        (site / "photos" / photo.name).unlink(missing_ok=True)
        if number < photos:
            shutil.copy2(photo, site / "photos")
    files = ", ".join(f'{{to="{name}", product="{product}"}}' for name, product in FILES.items())
    (site / "w.toml").write_text(
        f'[ingest]\nphotos="photos"\ncrs="{crs}"\n[pair]\n[match]\nspacing_px={spacing_px}\n[refine]\n'
        f"[depth]\n[fuse]\n[dense]\nmax_image_px=128\n[export]\nfiles=[{files}]\n"
    )
    return site / "w.toml"


def results(run: Path, name: str) -> dict[str, str]:
    return {file: sha for file, sha in outputs(run).items() if file.startswith(name)}


class Sequence:
    """One run, and what is done to it."""

    def __init__(self, flight: Path, site: Path, clean: Callable[[State], Path], seed: int) -> None:
        self.flight, self.site, self.run, self.clean = flight, site, site / "run", clean
        self.random, self.log = random.Random(seed), [f"seed {seed}"]  # noqa: S311 - no secret
        self.states, self.state = {STATES[0]}, STATES[0]
        shutil.copytree(clean(self.state), self.run)
        self.workflow = set_inputs(flight, site, self.state)
        (site / "out").mkdir()
        assert self.command("run", self.workflow, "--out", self.run, "--jobs", 1)

    def command(self, *words: object, may_stop: bool = False) -> bool:
        """Whether a command succeeds; if not, it must be interrupted or name its error."""
        step = self.random.randint(1, 12) if may_stop and self.random.random() < 0.3 else 0
        self.log.append(f"{' '.join(map(str, words))}; stop at {step}")
        with suppress(Killed), killed_at(step, cleans_up=self.random.random() < 0.4) if step else nullcontext():
            done = epitransfer(*words)
            self.log.append(f"exit {done.returncode}: {done.stderr}")
            assert done.returncode in (0, 130) or (done.returncode > 1 and re.search(r"error\[E-", done.stderr))
            return done.returncode == 0
        return False

    def change_inputs(self) -> None:
        self.state = self.random.choice([one for one in STATES if one != self.state])
        self.states.add(self.state)
        set_inputs(self.flight, self.site, self.state)
        last = self.random.choice(STAGES[:-1])
        assert self.command("configure", self.run, "--workflow", self.workflow)
        self.command("run", "--out", self.run, "--to", last, "--jobs", 1, may_stop=True)

    def run_stage(self) -> None:
        stage = self.random.choice(("match", "refine", "depth", "fuse", "fuse", "dense", "dense"))
        name = {"match": "matches", "refine": "poses", "depth": "depths", "fuse": "points/"}.get(stage, stage)
        if self.command(stage, self.run, "--jobs", 1, may_stop=True):
            assert results(self.run, name) in [results(self.clean(one), name) for one in self.possible_states()]

    def run_all(self) -> None:
        if self.command("run", "--out", self.run, "--jobs", 1, may_stop=True):
            assert outputs(self.run) == outputs(self.clean(self.state))

    def export(self) -> None:
        name = self.random.choice(("p.csv", "d.ply"))
        words = "export", self.run, "--to", self.site / "out" / name, "--product", FILES[name], "--overwrite"
        if self.command(*words, "--jobs", 1, may_stop=True):
            # While the dense points are out of date, the last two columns have the classes of the sparse ones.
            has_other_classes = RunFolder(self.run).stage_record("classes")["parts"]["dense"] == MISSING

            def read(folder: Path) -> dict[str, bytes]:
                files = {path.name: path.read_bytes() for path in folder.glob(f"{name[0]}.*")}
                if has_other_classes and "p.csv" in files:
                    files["p.csv"] = b"\n".join(line.rsplit(b",", 2)[0] for line in files["p.csv"].splitlines())
                return files

            assert read(self.site / "out") in [read(self.clean(one) / "exports") for one in self.possible_states()]
            assert not list((self.site / "out").glob(".*"))

    def lose_file(self) -> None:
        files = [file for file in outputs(self.run) if file.startswith(("exports/", "points/", "poses", "depths/"))]
        path = self.run / self.random.choice(files)
        self.log.append(f"lose {path}")
        # Only the same export can tell a remnant from a change by the user.
        if "exports" in path.parts and self.command("run", "--out", self.run, "--jobs", 1):
            os.truncate(path, path.stat().st_size // 2)
            assert self.command("run", "--out", self.run, "--jobs", 1)
            assert outputs(self.run) == outputs(self.clean(self.state))
        path.unlink(missing_ok=True)

    def possible_states(self) -> list[State]:
        """The CRS counts only from fuse on, so any may meet the photos and matches of an earlier state."""
        return sorted({(*one[:2], other[2]) for one in self.states for other in self.states})

    def finish(self) -> None:
        assert self.command("run", "--out", self.run, "--jobs", 1)
        assert outputs(self.run) == outputs(self.clean(self.state))
        assert tree(self.run / "exports") == tree(self.clean(self.state) / "exports")
        assert not leftovers(self.run)


def test_random_sequences(small_flight: Path, build_once: BuildOnce, tmp_path: Path) -> None:
    @cache
    def clean(state: State) -> Path:
        def build(site: Path) -> None:
            done = epitransfer("run", set_inputs(small_flight, site, state), "--out", site / "run", "--jobs", 1)
            assert done.returncode == 0, done.stderr

        return build_once("clean-" + re.sub(r"\W", "", str(state)), build) / "run"

    for seed in range(fuzzing.mutations_wanted(400) // 100):
        one = Sequence(small_flight, tmp_path / str(seed), clean, seed)
        steps = (one.change_inputs, one.run_stage, one.export, one.run_all, one.lose_file)
        try:
            for step in (one.change_inputs, *one.random.choices(steps, (2, 6, 5, 1, 1), k=STEPS), one.finish):
                step()
        except AssertionError as error:
            error.add_note("\n".join(one.log))
            raise
        shutil.rmtree(one.site)
