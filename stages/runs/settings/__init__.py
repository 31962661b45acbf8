"""The settings of every stage: the sections of a workflow file. Each stage has a module here."""

from stages.runs.settings._depth import DepthConfig, Method
from stages.runs.settings._fuse import FuseConfig
from stages.runs.settings._ingest import IngestConfig, MountConfig
from stages.runs.settings._match import MatchConfig
from stages.runs.settings._pair import Fraction, PairConfig
from stages.runs.settings._products import (
    ClassesConfig,
    DenseConfig,
    MeshConfig,
    OrthophotoConfig,
    SurfaceConfig,
    TerrainConfig,
)
from stages.runs.settings._refine import RefineConfig
from stages.runs.settings._report import ReportConfig
from stages.runs.settings._score import ScoreConfig, SensitivityConfig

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
