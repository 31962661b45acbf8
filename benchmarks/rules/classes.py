"""What each rule of the classes earns.

The laser scans have their publishers' classes, but only one has colours. So the rules on colour are also tried on the
dense points of `chia`, whose few plants stand among turf, playgrounds and façades.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pyarrow as pa

from benchmarks.flights.classified_tiles import SITES, classify_site, score_classes
from benchmarks.flights.flight_data import PROJECT
from benchmarks.rules.suite import Evidence, Figures, Suite, Trial, run_command
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.points.class_codes import NOISE, VEGETATION, PointClass
from epitransfer.pipeline.core.points.colours import measure_greenness
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.classes.class_map import build_classes
from epitransfer.pipeline.products.classes.footprints import save_footprints
from epitransfer.pipeline.products.classes.options import CLASS_OPTIONS, ClassOptions
from epitransfer.stages.engine.results import load_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.surfaces import open_surface


def _measure_tiles(site: str, options: ClassOptions, folder: Path) -> Figures:
    table, found = classify_site(site, folder, options)
    scores = score_classes(table["n_pairs"].to_numpy(), found)
    return {f"F1 of {name}": score for name, score in scores.items()}


def _measure_flight(name: str, options: ClassOptions, folder: Path) -> Figures:
    run, work = RunFolder(folder / "run"), Work()
    terrain = run.output_path(PRODUCTS["terrain"])
    mapping = ["run", PROJECT / "workflows" / "public" / f"{name}.toml", "--out", run.root, "--dense", "--to", "dense"]
    if not terrain.exists() and any(run_command(words, folder / "log") for words in (mapping, ["terrain", run.root])):
        raise SystemExit(f"{name} gave no terrain; see {folder / 'log'}")
    points = load_points(run, None, dense=True)
    table = pa.concat_tables(points.tables())
    with TemporaryDirectory(dir=folder) as made:
        classes = build_classes(open_surface(run, points, work), terrain, Path(made), work, options=options)
        found, footprints = classes.classify(table)[0], save_footprints(classes, work)
    is_plant = np.isin(found, VEGETATION)
    return {
        "plant points": np.count_nonzero(is_plant),
        "of them not green": np.count_nonzero(is_plant & (measure_greenness(table) <= 0.0)),
        "building points": np.count_nonzero(found == PointClass.BUILDING),
        "noise points": np.count_nonzero(np.isin(found, NOISE)),
        "footprints": footprints,
    }


def _on_tiles(*classes: str) -> Evidence:
    return Evidence("rendered suburbs", {"tiles": [f"F1 of {name}" for name in classes]})


def _on_chia(set_on: str, *figures: str) -> Evidence:
    return Evidence(set_on, {"chia": figures})


def _on_both(set_on: str, classes: Sequence[str], *figures: str) -> Evidence:
    return Evidence(set_on, {**_on_tiles(*classes).figures, "chia": figures})


_SUBURBS, _WEST = "rendered suburbs", "west of chia"
_PLANTS = ("plant points", "of them not green")
SUITE = Suite(
    CLASS_OPTIONS,
    {"tiles": Trial([*SITES], _measure_tiles), "chia": Trial(["chia"], _measure_flight)},
    {
        "scatter_sigmas": _on_both(_SUBURBS, ["building"], "building points"),
        "least_face_m2": _on_tiles("building", "vegetation"),
        "coarsest_face_cell_m": _on_tiles("building"),
        "roof_reach_m": _on_tiles("building"),
        "least_roof_around": _on_both(_SUBURBS, ["building"], *_PLANTS),
        "narrowest_building_m": _on_both(_SUBURBS, ["building"], "footprints"),
        "least_greenness": _on_chia(_SUBURBS, "plant points"),
        "lowest_tree_m": _on_tiles("vegetation"),
        "narrowest_tree_m": _on_both(_SUBURBS, ["vegetation"], *_PLANTS),
        "twig_scatter_m": _on_both("four tiles", ["vegetation"], *_PLANTS),
        "least_twig_share": _on_both("four tiles, chia", ["vegetation"], *_PLANTS),
        "leaf_contrast": _on_chia(_WEST, "plant points"),
        "narrowest_plant_m": _on_chia(_WEST, "plant points"),
        "terrace_rim_m": _on_chia(_WEST, "plant points"),
        "twig_gap_m": _on_tiles("vegetation"),
        "edge_m": _on_both(_SUBURBS, ["building", "vegetation"], "building points"),
        "noise_sigmas": _on_chia(_SUBURBS, "plant points"),
        "buried_sigmas": _on_chia(_SUBURBS, "noise points"),
        "lone_point_m": _on_chia(_SUBURBS, "noise points"),
        "lowest_step_m": _on_chia("chia", "footprints"),
        "lowest_parapet_m": _on_chia("chia", "footprints"),
        "least_part_m2": _on_chia("chia", "footprints"),
    },
)
