"""The settings of every stage: the sections of a workflow file. Each stage has a module here."""

from epitransfer.stages.engine.settings.depth import DepthConfig, Method
from epitransfer.stages.engine.settings.fuse import FuseConfig
from epitransfer.stages.engine.settings.ingest import IngestConfig, MountConfig
from epitransfer.stages.engine.settings.match import MatchConfig
from epitransfer.stages.engine.settings.pair import Fraction, PairConfig
from epitransfer.stages.engine.settings.products import (
    ClassesConfig,
    DenseConfig,
    MeshConfig,
    OrthophotoConfig,
    SurfaceConfig,
    TerrainConfig,
)
from epitransfer.stages.engine.settings.refine import RefineConfig
from epitransfer.stages.engine.settings.report import ReportConfig
from epitransfer.stages.engine.settings.score import ScoreConfig, SensitivityConfig

__all__ = [
    "ClassesConfig",
    "DenseConfig",
    "DepthConfig",
    "Fraction",
    "FuseConfig",
    "IngestConfig",
    "MatchConfig",
    "MeshConfig",
    "Method",
    "MountConfig",
    "OrthophotoConfig",
    "PairConfig",
    "RefineConfig",
    "ReportConfig",
    "ScoreConfig",
    "SensitivityConfig",
    "SurfaceConfig",
    "TerrainConfig",
]
