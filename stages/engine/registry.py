"""The stages in the order the data flows through them: what each reads and writes."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

from pydantic import BaseModel

from epitransfer.pipeline.core.export_settings import ExportConfig, Product, ProductOptions, TemperatureConfig
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.workers.executors import import_quickly
from epitransfer.pipeline.depth.settings import DepthConfig
from epitransfer.pipeline.fuse.settings import FuseConfig
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.match.settings import MatchConfig
from epitransfer.pipeline.pair.settings import PairConfig
from epitransfer.pipeline.products.report.settings import ReportConfig
from epitransfer.pipeline.products.settings import (
    ClassesConfig,
    DenseConfig,
    MeshConfig,
    OrthophotoConfig,
    SurfaceConfig,
    TerrainConfig,
)
from epitransfer.pipeline.quality.accept_limits import AcceptConfig
from epitransfer.pipeline.refine.settings import RefineConfig
from epitransfer.pipeline.score.settings import ScoreConfig, SensitivityConfig
from epitransfer.stages.engine.config import Configuration, resolve_configuration
from epitransfer.stages.engine.stage import Stage

_DEPTH_SETTINGS = (
    "depth.methods",
    "depth.virtual_view",
    "depth.virtual_baseline_m",
    "depth.max_relative_sigma",
    "depth.max_miss_sigmas",
    "depth.max_range_m",
)
_DENSE_MATCH_SETTINGS = (
    "match.max_image_px",
    "match.band_sigmas",
    "match.sigma_px",
    "match.nearest_m",
    "match.consensus_px",
    "match.weights",
    "match.device",
)
_THE_SEVEN = ("ingest", "pair", "match", "refine", "depth", "fuse", "score")
# Run folders from before the orientation lack them.
_ORIENTATION = ("first_poses", "first_cameras", "overlaps", "tie_points")
# The flight before it is refined, for the report.
_AS_READ = ("timeline", "cameras", "first_poses", "first_cameras")
# What products are made of. A run may have been cut down to its points; each stage says what it cannot do without.
_BESIDE_POINTS = ("frames", "refined_cameras", "poses", "dense", "images")
_OF_PHOTOS = (*_BESIDE_POINTS, "pairs", "depths", "pose_covariances")
# They lead from the local frame to the CRS of the points, and to the photos.
_MAP_FACTS = ("ingest", "refine", "fuse", "dense")
_TEMPERATURE_SETTINGS = tuple(f"temperature.{name}" for name in TemperatureConfig.model_fields)
_ACCEPT_SETTINGS = tuple(f"accept.{name}" for name in AcceptConfig.model_fields)
# What the stage `orthophoto` also reads for a mosaic of measured values.
_SETTINGS_OF_VALUES = {
    Product.BANDS: ("ingest.panel_reflectance",),
    Product.INDEX: ("ingest.panel_reflectance",),
    Product.TEMPERATURE: _TEMPERATURE_SETTINGS,
}


def name_module(stage: str) -> str:
    """The module of a stage, for `import`."""
    folder = "stages" if stage in _THE_SEVEN else "stages.products"
    return f"epitransfer.{folder}.{stage}"


def _call(stage: str, function: str, *arguments: Any, **named: Any) -> Any:
    # A stage's module is imported when the stage runs: `status` does not need the libraries behind it.
    return getattr(import_quickly(name_module(stage)), function)(*arguments, **named)


_STAGES = (
    Stage(
        "ingest",
        41,
        IngestConfig,
        (),
        ("frames", "cameras", "tracks", "clocks", "timeline", "images", "sweeps", *_ORIENTATION, "tie_matches"),
        partial(_call, "ingest", "run"),
        source_folder=("photo_root", IngestConfig.photo_root),
        may_read_settings=(
            "refine.control_points", "refine.control_height_datum", "refine.distances", "pair.above_ground_m",
            "ingest.crs",
        ),
    ),
    Stage(
        "pair",
        12,
        PairConfig,
        ("frames", "cameras", *_ORIENTATION),
        ("pairs",),
        partial(_call, "pair", "run"),
        optional_inputs=_ORIENTATION,
        reads_facts=("ingest",),
    ),
    Stage(
        "match",
        20,
        MatchConfig,
        ("frames", "cameras", "pairs", "images", *_ORIENTATION),
        ("matches",),
        partial(_call, "match", "run"),
        optional_inputs=_ORIENTATION,
        reads_facts=("ingest", "pair"),
        preflight=partial(_call, "match", "preflight"),
    ),
    Stage(
        "refine",
        46,
        RefineConfig,
        ("frames", "cameras", "pairs", "matches", *_ORIENTATION, "tie_matches"),
        ("features", "relative_poses", "poses", "pose_covariances", "refined_cameras"),
        partial(_call, "refine", "run"),
        optional_inputs=(*_ORIENTATION, "tie_matches"),
        reads_settings=("ingest.geoid",),
        reads_facts=("ingest", "pair"),
        preflight=partial(_call, "refine", "preflight"),
    ),
    Stage(
        "depth",
        19,
        DepthConfig,
        ("frames", "refined_cameras", "poses", "pose_covariances", "pairs", "matches", "relative_poses", "images",
         "features"),
        ("depths", "further_depths"),
        partial(_call, "depth", "run"),
        optional_inputs=("images", "features"),
        reads_facts=("ingest", "pair", "match", "refine"),
    ),
    Stage(
        "fuse",
        38,
        FuseConfig,
        ("frames", "refined_cameras", "poses", "pose_covariances", "relative_poses", "pairs", "depths", "images",
         "features", "further_depths"),
        ("points", "points.stac.json", "observations", "ghosts"),
        partial(_call, "fuse", "run"),
        optional_inputs=("features", "further_depths"),
        reads_settings=("ingest.crs", "ingest.flight_id", "ingest.geoid", "depth.methods"),
        reads_origins=("ingest", "pair", "match", "refine", "depth"),
        reads_facts=("ingest", "refine", "depth"),
        preflight=partial(_call, "fuse", "preflight"),
    ),
    Stage(
        "dense",
        20,
        DenseConfig,
        ("frames", "refined_cameras", "poses", "pose_covariances", "pairs", "depths", "points", "ghosts", "images"),
        ("dense",),
        partial(_call, "dense", "run"),
        optional_inputs=("ghosts",),
        reads_settings=(
            "ingest.crs", "ingest.geoid", "refine.mode", "depth.methods", "depth.max_range_m", "fuse.tile_m",
        ),
        reads_facts=("ingest", "pair", "refine", "fuse"),
    ),
    Stage(
        "surface",
        10,
        SurfaceConfig,
        ("points", *_BESIDE_POINTS),
        (PRODUCTS["surface"],),
        partial(_call, "surface", "run"),
        reads_facts=(*_MAP_FACTS, "depth"),
        may_read_settings=("ingest.geoid", "accept.tests_coverage", "export.area"),
        optional_inputs=_BESIDE_POINTS,
    ),
    Stage(
        "terrain",
        3,
        TerrainConfig,
        ("points", PRODUCTS["surface"], *_BESIDE_POINTS),
        (PRODUCTS["terrain"],),
        partial(_call, "terrain", "run"),
        reads_facts=(*_MAP_FACTS, "surface"),
        may_read_settings=("ingest.geoid",),
        optional_inputs=_BESIDE_POINTS,
    ),
    Stage(
        "classes",
        4,
        ClassesConfig,
        ("points", PRODUCTS["surface"], PRODUCTS["terrain"], *_BESIDE_POINTS),
        (PRODUCTS["classes"],),
        partial(_call, "classes", "run"),
        reads_facts=(*_MAP_FACTS, "surface"),
        may_read_settings=("ingest.geoid",),
        optional_inputs=_BESIDE_POINTS,
    ),
    Stage(
        "orthophoto",
        4,
        OrthophotoConfig,
        ("points", PRODUCTS["surface"], *_OF_PHOTOS),
        (PRODUCTS["orthophoto"],),
        partial(_call, "orthophoto", "run"),
        reads_facts=(*_MAP_FACTS, "surface"),
        may_read_settings=("ingest.geoid",),
        optional_inputs=_OF_PHOTOS,
    ),
    Stage(
        "mesh",
        4,
        MeshConfig,
        ("points", PRODUCTS["surface"], *_OF_PHOTOS),
        (PRODUCTS["mesh"],),
        partial(_call, "mesh", "run"),
        reads_facts=(*_MAP_FACTS, "surface"),
        may_read_settings=("ingest.geoid",),
        optional_inputs=_OF_PHOTOS,
    ),
    Stage(
        "score",
        30,
        ScoreConfig,
        ("frames", "refined_cameras", "poses", "pose_covariances", "pairs", "relative_poses", "depths", "points",
         "dense", "images", "sweeps"),
        ("scores",),
        partial(_call, "score", "run"),
        reads_settings=(
            "ingest.crs", "ingest.geoid", "ingest.height_datum", "refine.control_points", "refine.control_height_datum",
            *_DENSE_MATCH_SETTINGS, *_DEPTH_SETTINGS,
        ),
        reads_facts=("ingest", "pair", "refine", "depth"),
        preflight=partial(_call, "score", "preflight"),
        optional_inputs=("points", "dense"),
    ),
    Stage(
        "sensitivity",
        2,
        SensitivityConfig,
        ("frames", "refined_cameras", "pairs", "matches", "relative_poses", "poses", "depths", "scores"),
        ("sensitivity",),
        partial(_call, "sensitivity", "run"),
        reads_settings=_DEPTH_SETTINGS,
        reads_facts=("pair", "score"),
        optional_inputs=("scores",),
    ),
    Stage(
        "report",
        33,
        ReportConfig,
        ("frames", "refined_cameras", "poses", "pairs", "relative_poses", "matches", "depths", "images", "points",
         "dense", PRODUCTS["surface"], "scores", "sensitivity", *_AS_READ),
        ("report",),
        partial(_call, "report", "run"),
        reads_settings=(*_TEMPERATURE_SETTINGS, *_ACCEPT_SETTINGS),
        may_read_settings=("export.surfaces",),
        reads_records=(
            "ingest", "pair", "match", "refine", "depth", "fuse", "dense", "surface", "score", "sensitivity",
        ),
        preflight=partial(_call, "report", "preflight"),
        optional_inputs=("points", "dense", PRODUCTS["surface"], "scores", "sensitivity", *_AS_READ),
        reads_stop=True,
    ),
)  # fmt: skip

STAGES: dict[str, Stage] = {stage.name: stage for stage in _STAGES}
CONFIG_MODELS: dict[str, type[BaseModel]] = {name: stage.config for name, stage in STAGES.items()}
# Sections without a stage.
CONFIG_MODELS |= {"temperature": TemperatureConfig, "accept": AcceptConfig, "export": ExportConfig}
# Not run without a workflow: score needs a reference, and the others are slow.
OPTIONAL_STAGES = frozenset({"dense", *PRODUCTS, "score", "sensitivity"})


def list_needs(name: str) -> list[str]:
    """The stages whose results a stage reads, in the order of the data."""
    stage = STAGES[name]
    return [
        other
        for other, earlier in STAGES.items()
        if {*earlier.outputs} & {*stage.inputs} or other in (*stage.reads_facts, *stage.reads_records)
    ]


def list_tested_products(configuration: Configuration) -> list[str]:
    """The stages of products that `[accept]` needs: for the coverage, or for the heights that are delivered."""
    cuts = configuration.value("accept.vertical_m") and configuration.value("export.surfaces")
    if any(cut.product is Product.TERRAIN and not cut.max_quality for cut in cuts or ()):
        return ["surface", "terrain"]
    return ["surface"] if cuts or configuration.value("accept.coverage") is not None else []


def list_judged_stages(configuration: Configuration) -> list[str]:
    """The stages of a workflow that decide its verdict, and whether `[accept]` passes."""
    others = {*PRODUCTS, "sensitivity", "report"}.difference(list_tested_products(configuration))
    return [name for name in STAGES if name in configuration.sections and name not in others]


def fit_product(name: str, options: ProductOptions) -> Stage:
    """The stage that makes a product with some options."""
    stage = STAGES[name]
    may_read = (*stage.may_read_settings, *_SETTINGS_OF_VALUES.get(options.values, ()))
    return replace(stage, run=partial(stage.run, options=options), may_read_settings=may_read)


def with_product_sections(configuration: Configuration) -> Configuration:
    """The configuration with the defaults of the products that it does not name; the report and exports run these."""
    defaults = resolve_configuration([("default", {name: {} for name in PRODUCTS})], CONFIG_MODELS)
    return replace(
        configuration,
        sections={**defaults.sections, **configuration.sections},
        origins={**defaults.origins, **configuration.origins},
    )
