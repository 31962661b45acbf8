"""After any steps that the manual allows, each product is that of a fresh run, or the command says why it is not.

The steps are random: change a setting or take it back, delete a folder, move an input, kill a command, export. The
oracle is a new run with the same settings. `make fuzz` tries more seeds.
"""

from __future__ import annotations

import random
import re
import shutil
from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from functools import cache
from pathlib import Path
from subprocess import CompletedProcess

import pytest

from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support import fuzzing
from tests.support.flights import BuildOnce, epitransfer, leftovers, outputs
from tests.support.interruptions import Killed, killed_at
from tests.support.product_runs import find_square, run_site, write_outlines, write_site

pytestmark = [pytest.mark.slow, pytest.mark.fuzz]

# The value to set, and the command that takes it. Files are in the folder of the outlines.
SETTINGS = {
    "ingest.crs": ("EPSG:32618", "fuse"),
    "fuse.min_observations": ("2", "fuse"),
    "dense.maps": ("needed", "dense"),
    "classes.water": ("lake.geojson", "classes"),
    "orthophoto.cell_m": ("0.3", "orthophoto"),
    "orthophoto.patches": ("patches.geojson", "orthophoto"),
    "mesh.cell_m": ("3", "mesh"),
}
FILES = {
    "surface": "surface.tif",
    "terrain": "terrain.tif",
    "classes": "classes.tif",
    "orthophoto": "orthophoto.tif",
    "mesh": "mesh.glb",
    "points": "points.csv",
}
DELETABLE = ("dense", "dense", "products", "exports", ".epitransfer/cache", ".epitransfer/work")
STEPS = 16
# A warning excuses another result only if it names the command that mends it.
EXCUSE = re.compile(r"(?m)^warning: .*(out of date|deleted).*: epitransfer (?:run|dense) ")


def list_options(keys: frozenset[str], outlines: Path) -> list[str]:
    values = {key: SETTINGS[key][0] for key in sorted(keys)}
    return [f"--set={key}={outlines / value if value.endswith('.geojson') else value}" for key, value in values.items()]


def list_products(run: Path) -> dict[str, str]:
    return {file: sha for file, sha in outputs(run, products=True).items() if not file.startswith("exports")}


class FreshRun:
    """A run to which nothing has happened."""

    def __init__(self, site: Path) -> None:
        self.site, self.run = site, site / "run"

    def export(self, product: str) -> bytes:
        path = self.site / "files" / FILES[product]
        if not path.exists():
            path.parent.mkdir(exist_ok=True)
            epitransfer("export", self.run, "--product", product, "--to", path, "--jobs", 1).check_returncode()
        return path.read_bytes()


class Sequence:
    """One run, and what is done to it."""

    def __init__(self, site: Path, fresh: Callable[[frozenset[str]], FreshRun], outlines: Path, seed: int) -> None:
        self.site, self.run, self.fresh = site, site / "run", fresh
        self.random = random.Random(seed)  # noqa: S311 - no secret
        self.log = [f"seed {seed}"]
        self.causes: set[str] = set()  # the codes of errors and the words of warnings that the steps can explain
        shutil.copytree(fresh(frozenset()).site, site, ignore=shutil.ignore_patterns("files", "exports.*"))
        self.places = {"photos": site / "photos", "outlines": shutil.copytree(outlines, site / "outlines")}
        self.succeed("run", site / "workflow.toml", "--out", self.run)

    @property
    def keys(self) -> frozenset[str]:
        """The settings that the run has stored; a command may have ended before it did so."""
        stored = RunFolder(self.run).workflow
        return frozenset(SETTINGS.keys() & {f"{name}.{key}" for name, section in stored.items() for key in section})

    def command(self, *words: object, kill_at: int = 0) -> CompletedProcess[str] | None:
        """The result of a command that succeeds. Any other one is killed, or names a true cause and a remedy."""
        self.log.append(f"$ {' '.join(map(str, words))}; kill at {kill_at}")
        with suppress(Killed), killed_at(kill_at, cleans_up=self.random.random() < 0.3) if kill_at else nullcontext():
            done = epitransfer(*words, "--jobs", 1)
            self.log.append(f"exit {done.returncode}: {done.stderr}")
            if done.returncode not in (0, 130):
                codes = re.findall(r"(?s)error\[(.*?)\].*?\n *hint ", done.stderr)
                assert codes
                assert {*codes} <= self.causes
            assert {*EXCUSE.findall(done.stderr)} <= self.causes
            return None if done.returncode else done
        return None

    def succeed(self, *words: object) -> CompletedProcess[str]:
        done = self.command(*words)
        assert done
        return done

    def change_setting(self) -> None:
        key = self.random.choice(sorted(SETTINGS))
        if self.keys and self.random.random() < 0.4:
            key = self.random.choice(sorted(self.keys))
        wanted = self.keys ^ {key}
        if SETTINGS[key][1] not in PRODUCTS:
            self.causes |= {"E-RUN-18", "out of date"}
        taken_back = [f"--set={key}={self.random.choice(('none', ''))}"]
        options = list_options(frozenset({key}), self.places["outlines"]) if key in wanted else taken_back
        if self.command(SETTINGS[key][1], self.run, *options):
            assert self.keys == wanted

    def delete(self) -> None:
        name = self.random.choice(DELETABLE)
        self.log.append(f"delete {name}")
        if name == "dense":
            self.causes |= {"deleted", "out of date"}
        shutil.rmtree(self.run / name, ignore_errors=True)

    def move_input(self) -> None:
        name = self.random.choice(("photos", "outlines", "outlines"))
        self.places[name] = self.places[name].rename(self.site / f"{name}-{len(self.log)}")
        self.log.append(f"move {name}")
        self.causes |= {"E-FILE-01", "E-IMAGE-01"}
        if name == "photos" and self.random.random() < 0.5:
            self.succeed("ingest", self.run, "--photos", self.places[name])

    def run_stage(self, kill_at: int = 0) -> None:
        stage = self.random.choice(("dense", "dense", *PRODUCTS, "run"))
        done = self.command(*(("run", "--out") if stage == "run" else (stage,)), self.run, kill_at=kill_at)
        if done and stage != "dense" and not EXCUSE.search(done.stderr):
            self.check_folder("" if stage == "run" else PRODUCTS[stage])

    def kill_stage(self) -> None:
        self.run_stage(kill_at=self.random.randint(1, 8))

    def kill_export(self) -> None:
        self.export(kill_at=self.random.randint(1, 8))

    def export(self, product: str = "", kill_at: int = 0) -> CompletedProcess[str] | None:
        product = product or self.random.choice(sorted(FILES))
        path = self.run / "exports" / FILES[product]
        path.parent.mkdir(exist_ok=True)
        done = self.command("export", self.run, "--product", product, "--to", path, "--overwrite", kill_at=kill_at)
        if done and not EXCUSE.search(done.stderr):
            assert path.read_bytes() == self.fresh(self.keys).export(product), product
        return done

    def check_folder(self, name: str) -> None:
        def select(files: Mapping[str, str]) -> dict[str, str]:
            return {file: sha for file, sha in files.items() if file.startswith(name)}

        assert select(list_products(self.run)) == select(list_products(self.fresh(self.keys).run))

    def finish(self) -> None:
        """Exports all as it is. Then, with the inputs named where they are, nothing has an excuse."""
        for product in FILES:
            self.export(product)
        options = list_options(self.keys, self.places["outlines"])
        self.succeed("run", "--out", self.run, f"--set=ingest.photos={self.places['photos']}", *options)
        self.check_folder("")
        self.causes.clear()
        for product in FILES:
            assert self.export(product)
        assert not leftovers(self.run)


def test_random_steps_give_the_products_of_a_fresh_run(small_flight: Path, build_once: BuildOnce, tmp_path: Path):
    plain = build_once("product_site", lambda site: run_site(small_flight, site)) / "run"
    outlines = tmp_path / "outlines"
    write_outlines(outlines / "lake.geojson", (find_square(plain, 0.0, 0.0, 20.0), {}))
    write_outlines(outlines / "patches.geojson", (find_square(plain, 0.0, 0.0, 20.0), {"flat": True}))

    @cache
    def fresh(keys: frozenset[str]) -> FreshRun:
        site = tmp_path / "-".join(["fresh", *sorted(keys)])
        words = "run", write_site(small_flight, site), "--out", site / "run", "--jobs", 1
        epitransfer(*words, *list_options(keys, outlines)).check_returncode()
        return FreshRun(site)

    for seed in range(max(fuzzing.mutations_wanted(400) // 100, 1)):
        one = Sequence(tmp_path / str(seed), fresh, outlines, seed)
        steps = (
            one.change_setting,
            one.delete,
            one.move_input,
            one.run_stage,
            one.kill_stage,
            one.export,
            one.kill_export,
        )
        try:
            for step in (*one.random.choices(steps, (4, 4, 2, 3, 2, 4, 1), k=STEPS), one.finish):
                step()
        except AssertionError as error:
            error.add_note("\n".join(one.log))
            raise
        shutil.rmtree(one.site)
