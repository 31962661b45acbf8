"""Runs kitti and hololens and compares them with their measured depths; `docs/results.py --real OUT` writes the tables.

Each set runs whole with default settings, and in part with the matchers and methods of the paper. A second call repeats
only the stages that are out of date. Depth networks are compared if they are there (`epitransfer models fetch`).
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.flights.depth_figures import NetworkDepths, default_figures, paper_figures
from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.kitti_scans import UNITS_PER_M
from benchmarks.support.photo_sets import epitransfer, shared_folder, write_hololens
from epitransfer.pipeline.core.errors import MissingDependencyError
from epitransfer.pipeline.match.networks.weights import find_matcher_weights
from epitransfer.pipeline.score.scoring import to_json

STAGES = ("ingest", "pair", "match", "refine", "depth", "fuse", "score")
MATCHERS = ("xfeat", "raft")
METHODS = ("epitransfer", "epitransfer-lateral", "epitransfer-vertical", "dlt")


@dataclass(frozen=True, slots=True)
class MeasuredSet:
    """Photos with poses and depth images."""

    name: str
    photos: Path
    log: Path  # with camera.yaml beside it
    depth_images: Path
    units_per_m: float
    part: slice  # photos of the paper's table; its networks take many seconds per photo

    def run(self, run: Path, photos: list[Path], first: str | None, **settings: dict[str, Any]) -> Path:
        """Brings a run of some of the photos up to date; `settings` are by stage."""
        sections = {
            "ingest": {"photos": photos, "logs": self.log, "camera": self.log.with_name("camera.yaml")},
            **{stage: settings.get(stage, {}) for stage in STAGES[1:-1]},
            "score": {"depth_images": self.depth_images, "depth_units_per_m": self.units_per_m, "max_range_m": 100.0},
        }
        lines = []
        for stage, keys in sections.items():
            lines += [f"[{stage}]", *(f"{key} = {json.dumps(value, default=str)}" for key, value in keys.items())]
        workflow = run.with_suffix(".toml")
        workflow.write_text("\n".join(lines) + "\n", encoding="utf-8")
        print(run, flush=True)
        if first and (run / "scores").exists():
            # `--from` alone would skip a later stage whose inputs stay the same.
            for stage in STAGES[STAGES.index(first) :]:
                epitransfer("run", workflow, "--out", run, "--from", stage, "--to", stage)
        else:
            epitransfer("run", workflow, "--out", run)
        return run


def measured_sets(kitti: Path, out: Path) -> Iterator[MeasuredSet]:
    """The sets that are there; the parts are the middle seven photos of kitti and every second one of hololens."""
    yield MeasuredSet(
        "kitti", kitti / "photos", kitti / "poses.csv", kitti / "reference" / "depth", UNITS_PER_M, slice(22, 29)
    )
    if (shared := shared_folder()) and (folder := shared.resolve() / "data" / "truth" / "hololens").is_dir():
        inputs = write_hololens(folder, out / "hololens.in").parent
        yield MeasuredSet(
            "hololens", folder / "images", inputs / "poses.csv", folder / "depth", 1000.0, slice(None, None, 2)
        )


def matcher_weights(folder: Path | None) -> dict[str, Path]:
    """The weights of those matchers that have some."""
    found = {}
    for matcher in MATCHERS:
        try:
            found[matcher] = find_matcher_weights(matcher, str(folder) if folder else None)[0].path.resolve()
        except MissingDependencyError:
            print(f"{matcher} is left out: no weights; see `epitransfer models list`")
    return found


def main() -> None:
    """Writes the runs and OUT/figures.json."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="folder for the runs")
    parser.add_argument("--cache", type=Path, default=CACHE, help="folder of `make data`; default: flights/")
    parser.add_argument("--weights", type=Path, help="folder with XFeat and RAFT; default: as `epitransfer models`")
    parser.add_argument(
        "--from", dest="first", choices=STAGES, help="repeat this and all later stages, keep the others"
    )
    options = parser.parse_args()
    out, kitti = options.out.resolve(), options.cache.resolve() / "kitti"
    if not (kitti / "reference").is_dir():
        parser.error(f"{kitti / 'reference'} is missing; run `make data FLIGHTS=kitti`")
    out.mkdir(parents=True, exist_ok=True)
    weights, networks = matcher_weights(options.weights), NetworkDepths.installed(out / "networks")
    figures = {}
    for one in measured_sets(kitti, out):
        photos = sorted(one.photos.glob("*.png"))
        whole, part, paper = one.run(out / one.name, photos, options.first), photos[one.part], {}
        for matcher, file in weights.items():
            match = {"matcher": matcher, "weights": file}
            run = one.run(out / f"{one.name}-{matcher}", part, options.first, match=match, depth={"methods": METHODS})
            paper[matcher] = {"weights": file.name, "methods": paper_figures(run, part, networks)}
        figures[one.name] = {
            "defaults": {"photos": len(photos), **default_figures(whole, one.depth_images, one.units_per_m)},
            "paper": paper,
            "paper_photos": [photo.stem for photo in part],
        }
    (out / "figures.json").write_text(to_json(figures), encoding="utf-8")


if __name__ == "__main__":
    main()
