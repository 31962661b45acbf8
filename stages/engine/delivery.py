"""The one door: whether the map of a run is fit and fresh. Every file and every dataset asks here."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory

from epitransfer.pipeline.core.errors import EpiTransferError, OutOfDateError, UnusableMapError, quote
from epitransfer.pipeline.core.export_settings import SurfaceCut
from epitransfer.pipeline.core.flight_label import MAP_STAGES
from epitransfer.pipeline.core.progress import list_first
from epitransfer.pipeline.core.stage_records import replaced_inputs
from epitransfer.pipeline.quality.accept_limits import check_acceptance
from epitransfer.pipeline.quality.acceptance import Acceptance
from epitransfer.pipeline.quality.verdict import Judgement, Verdict, is_unusable
from epitransfer.stages.engine.changes import Cause, Change, list_changes
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.stage_keys import SOURCES
from epitransfer.stages.engine.workflow import find_configuration

WAY_ROUND = "to deliver it all the same, add --no-strict (in Python: strict=False)"
_OUTDATING = frozenset({Cause.SETTING, Cause.WORKFLOW_FILE, Cause.SOURCE, Cause.UPSTREAM})
# An edit of these sections changes neither the map nor its verdict.
_BESIDE_THE_MAP = ("export", "report", "sensitivity")


@dataclass(frozen=True, slots=True)
class Clearance:
    """What the door has found."""

    judgement: Judgement | None = None  # what each file states; None without a finished map
    acceptance: Acceptance | None = None  # None without `[accept]`
    refusal: EpiTransferError | None = None  # None if the map may be delivered

    def require(self) -> Judgement | None:
        """The judgement of a map that may be delivered; raises the refusal of any other."""
        if self.refusal:
            raise self.refusal
        return self.judgement


def judge_delivery(
    folder: RunFolder,
    configuration: Configuration | None = None,
    *,
    strict: bool = True,
    surfaces: Iterable[SurfaceCut] = (),
    must_be_fresh: bool = True,
) -> Clearance:
    """Judges a run by a workflow, by default its stored one. `surfaces` are delivered beside those of that workflow.

    Without `strict`, nothing is refused, and the judgement says what would have been.
    """
    configuration = configuration or find_configuration(folder)
    acceptance = find_acceptance(folder, configuration, surfaces)
    judgement = folder.judgement
    judgement = judgement and replace(judgement, acceptance=acceptance)
    outdated = _find_outdated(folder, configuration) if must_be_fresh else None
    unfit = _find_unfit(folder, judgement, acceptance)

    cautions = [f"The map is out of date ({outdated.found})."] if outdated else []
    if unfit and not strict:
        cautions.append("The map is unfit for delivery.")
    if cautions and not strict:
        cautions.append("It was delivered with --no-strict.")
    judgement = judgement and replace(judgement, caution=" ".join(cautions))
    # The verdict on a map that is out of date is out of date too.
    return Clearance(judgement, acceptance, (outdated or unfit) if strict else None)


def judge_map(folder: RunFolder) -> Judgement | None:
    """The verdict with the result of `[accept]`, for what only reads a run."""
    return judge_delivery(folder, must_be_fresh=False).judgement


def find_acceptance(
    folder: RunFolder, configuration: Configuration | None = None, surfaces: Iterable[SurfaceCut] = ()
) -> Acceptance | None:
    """The map against `[accept]` of a workflow, by default the stored one; None without that section."""
    configuration = configuration or find_configuration(folder)
    if (limits := configuration.sections.get("accept")) is None:
        return None
    facts = folder.facts
    judgement = folder.judgement
    delivered = [*(configuration.value("export.surfaces") or ()), *surfaces]
    errors_m = _measure_surfaces(folder, configuration, delivered) if judgement and limits.vertical_m else {}
    return check_acceptance(limits, facts, judgement, errors_m)


def _measure_surfaces(
    folder: RunFolder, configuration: Configuration, cuts: list[SurfaceCut]
) -> dict[SurfaceCut, Mapping[str, float]]:
    """The errors of each surface and terrain at the checkpoints, by their names."""
    if not (cuts and folder.facts.checkpoint_places_m and folder.output_path("points").is_dir()):
        return {}
    # Slow to import, and few runs need them.
    from epitransfer.pipeline.core.workers.work import Work  # noqa: PLC0415
    from epitransfer.stages.engine.surfaces import measure_at_checkpoints  # noqa: PLC0415

    with TemporaryDirectory() as scratch:
        work = Work(scratch=Path(scratch))
        return {cut: measure_at_checkpoints(folder, configuration, cut, work) for cut in dict.fromkeys(cuts)}


def _find_outdated(folder: RunFolder, configuration: Configuration) -> OutOfDateError | None:
    if changed := _list_outdating_changes(folder, configuration):
        found = f"changed since it was made: {list_first(changed)}"
    elif {"accept", "score"} <= configuration.sections.keys() and folder.judgement and not _is_scored(folder):
        found = "[accept] needs its score, which has not run on these points"
    else:
        return None
    command = f"run --out {quote(folder.root)}"
    if (card := Path(folder.source.card)).name and card.is_dir():
        command = f"season {quote(Path(folder.source.file).parent)} --flight {quote(card.name)}"
    return OutOfDateError(
        "E-RUN-19", "the map is out of date; nothing was delivered", where=str(folder.root), found=found,
        hint=f"update it: epitransfer {command}; or, {WAY_ROUND}",
    )  # fmt: skip


def _list_outdating_changes(folder: RunFolder, configuration: Configuration) -> list[str]:
    """The names of the changes after which the map is not delivered.

    A newer version leaves a map right, and so do inputs that are gone, and tables that were deleted to save space.
    """
    records = folder.manifest.get("stages", {})
    # A result of earlier points or poses is not used. Only the finished map itself rests on all earlier stages.
    chain = MAP_STAGES[: MAP_STAGES.index("fuse")] if folder.judgement else ()
    used = [name for name in (*MAP_STAGES, "score") if name in chain or not replaced_inputs(records, name)]
    stages = [STAGES[name] for name in used if name in configuration.sections]
    changes = list_changes(folder, configuration, stages, _OUTDATING)
    names = (_name_change(one) for one in changes if one.outdates and one.section not in _BESIDE_THE_MAP)
    return list(dict.fromkeys(names))


def _name_change(change: Change) -> str:
    return f"the input files of {change.section}" if change.name == SOURCES else change.name


def _is_scored(folder: RunFolder) -> bool:
    records = folder.manifest["stages"]
    return "score" in records and not {"depths", "points"}.intersection(replaced_inputs(records, "score"))


def _find_unfit(
    folder: RunFolder, judgement: Judgement | None, acceptance: Acceptance | None
) -> UnusableMapError | None:
    if acceptance and not acceptance.is_accepted:
        remedy = acceptance.remedy or "improve the map as its report says"
        return UnusableMapError(
            "E-ACCEPT-01", "the map fails [accept]; nothing was delivered, and earlier files stay",
            where=str(folder.root), found=acceptance.reason,
            hint=f"{remedy}; or change the limits in [accept]; or, {WAY_ROUND}",
        )  # fmt: skip
    if judgement and is_unusable(judgement):
        return UnusableMapError(
            "E-VERDICT-01", "the map is unusable; nothing was delivered, and earlier files stay",
            where=str(folder.root),
            found=" ".join(one.sentence for one in judgement.reasons if one.verdict is Verdict.UNUSABLE),
            expected="the verdict good or check", hint=f"improve the map as its report says; or, {WAY_ROUND}",
        )  # fmt: skip
    return None
