"""The facts of all stages of a run."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Self

from pydantic import Field

from epitransfer.pipeline.core.facts.depth import DepthFacts
from epitransfer.pipeline.core.facts.fuse import FuseFacts
from epitransfer.pipeline.core.facts.ingest import Conversion, IngestFacts
from epitransfer.pipeline.core.facts.match import MatchFacts
from epitransfer.pipeline.core.facts.pair import PairFacts
from epitransfer.pipeline.core.facts.products import (
    ClassesFacts,
    DenseFacts,
    MeshFacts,
    OrthophotoFacts,
    SurfaceFacts,
    TerrainFacts,
)
from epitransfer.pipeline.core.facts.records import Facts, Json
from epitransfer.pipeline.core.facts.refine import RefineFacts
from epitransfer.pipeline.core.facts.report import ReportFacts
from epitransfer.pipeline.core.facts.score import SCORE_WITH_DRAWS, ScoreFacts, SensitivityFacts, drop_draws
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.stage_records import replaced_inputs

_MEASURED_ERRORS = (
    "heights", "within_2_sigma", "registration", "checkpoints", "scored_share", "height_zero", "height_gap_cause",
    "depth", "depth_sigma", "relative_depth", "depth_scale", "covered_share",
)  # fmt: skip


class RunFacts(Facts):
    """The facts of all stages of a run; empty for a stage that did not run."""

    ingest: IngestFacts = Field(default_factory=IngestFacts)
    pair: PairFacts = Field(default_factory=PairFacts)
    match: MatchFacts = Field(default_factory=MatchFacts)
    refine: RefineFacts = Field(default_factory=RefineFacts)
    depth: DepthFacts = Field(default_factory=DepthFacts)
    fuse: FuseFacts = Field(default_factory=FuseFacts)
    dense: DenseFacts = Field(default_factory=DenseFacts)
    surface: SurfaceFacts = Field(default_factory=SurfaceFacts)
    terrain: TerrainFacts = Field(default_factory=TerrainFacts)
    classes: ClassesFacts = Field(default_factory=ClassesFacts)
    orthophoto: OrthophotoFacts = Field(default_factory=OrthophotoFacts)
    mesh: MeshFacts = Field(default_factory=MeshFacts)
    score: ScoreFacts = Field(default_factory=ScoreFacts)
    sensitivity: SensitivityFacts = Field(default_factory=SensitivityFacts)
    report: ReportFacts = Field(default_factory=ReportFacts)

    @classmethod
    def from_records(cls, records: Mapping[str, Json | None]) -> Self:
        """The facts in the records of the stages, without those of earlier products, and errors of earlier depths."""
        finished = {stage: record for stage, record in records.items() if record}
        facts = {stage: record.get("facts", {}) for stage, record in finished.items()}
        for stage in PRODUCTS:
            if replaced_inputs(finished, stage):
                del facts[stage]
        scored = (records.get("score") or {}).get("parts", {}).get("depths")
        present = (records.get("depth") or {}).get("outputs", {}).get("depths", {}).get("sha256")
        if scored and present and scored != present:
            facts["score"] = {key: one for key, one in facts["score"].items() if key not in _MEASURED_ERRORS}
        if finished.get("score", {}).get("version") == SCORE_WITH_DRAWS:
            facts["score"] = drop_draws(facts["score"])
        return cls.of(facts)

    @property
    def checkpoint_places_m(self) -> dict[str, list[float]]:
        """Those of both lists, as surveyed, ENU."""
        return self.refine.checkpoint_places_m | self.score.checkpoint_places_m

    @property
    def control_conversion(self) -> Conversion | None:
        """How the coordinates that the map rests on came in: those of control points, or else of a positions file."""
        return self.refine.conversion or self.ingest.conversion
