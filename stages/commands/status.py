"""`epitransfer status`: shows which stages are fresh, stale or missing, and whether to run an earlier map again."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import asdict, astuple
from pathlib import Path
from typing import Annotated, Any

import typer

from epitransfer.pipeline.core.errors import OutOfDateError, UnusableMapError, UsageError, quote
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.terminal import align_columns, is_brief, show
from epitransfer.pipeline.core.versions import installed_versions, list_used_libraries
from epitransfer.pipeline.products.exports.records import ExportRecords
from epitransfer.pipeline.products.report.accuracy_statement import describe_accuracy
from epitransfer.pipeline.quality.acceptance import Acceptance, acceptance_fields
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.verdict import gap_fields, result_fields
from epitransfer.stages.commands.json_output import format_json
from epitransfer.stages.commands.run_check import StatusRow, check_run, list_status_rows
from epitransfer.stages.commands.run_table import compare_runs, format_runs
from epitransfer.stages.commands.seasons.layout import Season, SeasonOptions, is_season
from epitransfer.stages.commands.summary import suggest_next, summarize_run
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.delivery import find_acceptance
from epitransfer.stages.engine.migrations.wrong_results import describe_wrong_results, find_release, list_wrong_results
from epitransfer.stages.engine.registry import STAGES
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import note_unused, resolve_workflow, stored_configuration


def command(
    run: Annotated[
        list[Path],
        typer.Argument(metavar="RUN...", help="Run folder, or that of a season; several runs are shown side by side."),
    ],
    as_json: Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")] = False,
    check: Annotated[
        bool,
        typer.Option(
            "--check", help="End with 9 unless all that the workflow names is fresh; with 8 if it fails [accept]."
        ),
    ] = False,
    workflow: Annotated[
        Path | None, typer.Option(help="Compare with this workflow file, and not with the stored one.")
    ] = None,
    libraries: Annotated[
        bool, typer.Option("--libraries", help="Only list the libraries of the run, for pip install -c.")
    ] = False,
) -> None:
    """Checks whether inputs or settings changed since each stage ran, and what an earlier version got wrong."""
    if len(run) > 1:
        if check or workflow or libraries:
            raise UsageError("E-RUN-20", "--check, --workflow and --libraries take one run", found=f"{len(run)} runs")
        compared = compare_runs(run)
        typer.echo(format_json({"runs": compared}) if as_json else "\n".join(format_runs(compared)))
        return
    if is_season(run[0]):
        if workflow or libraries:
            raise UsageError("E-RUN-20", "--workflow and --libraries take one run", found="a season")
        _print_season(run[0], check=check, as_json=as_json)
        return
    folder = RunFolder(run[0])
    configuration = resolve_workflow(workflow) if workflow else stored_configuration(folder)
    if libraries:
        for name, version in list_used_libraries(folder.manifest).items():
            typer.echo(f"# {name} {version}" if name in ("python", "epitransfer") else f"{name}=={version}")
        return
    if check:
        _check(folder, configuration, as_json=as_json)
    else:
        rows = list_status_rows(folder, configuration)
        _print_status(folder, configuration, rows, find_acceptance(folder, configuration), as_json=as_json)


def _check(folder: RunFolder, configuration: Configuration, *, as_json: bool) -> None:
    check = check_run(folder, configuration)
    _print_status(folder, configuration, check.rows, check.acceptance, as_json=as_json)
    if check.due:
        raise typer.Exit(OutOfDateError.exit_code)
    if (refusal := check.refusal) and not as_json:
        show(_list_stages({"delivery": StatusRow("failed", f"{refusal.message}: {refusal.found}")})[0])
    if refusal and check.acceptance and not check.acceptance.is_accepted:
        raise refusal


def _print_season(root: Path, *, check: bool, as_json: bool) -> None:
    from epitransfer.stages.commands.seasons.freshness import Freshness, list_card_states  # noqa: PLC0415 - slow

    cards = list_card_states(Season(root.absolute(), SeasonOptions()))
    if as_json:
        typer.echo(format_json({"season": str(root.absolute()), "flights": [*map(asdict, cards)]}))
    else:
        typer.echo("\n".join(align_columns([astuple(card) for card in cards])))
    if check and any(card.status.is_due for card in cards):
        raise typer.Exit(OutOfDateError.exit_code)
    if check and any(card.status is Freshness.UNFIT for card in cards):
        raise typer.Exit(UnusableMapError.exit_code)


def _print_status(
    folder: RunFolder,
    configuration: Configuration,
    rows: dict[str, StatusRow],
    acceptance: Acceptance | None,
    *,
    as_json: bool,
) -> None:
    records = folder.manifest.get("stages", {})
    here = installed_versions()
    used = list_used_libraries(folder.manifest)
    others = {name: [version, here[name]] for name, version in used.items() if here.get(name, version) != version}
    answer = describe_accuracy(records, acceptance)
    warnings = describe_wrong_results(records)
    missing = _list_missing_sources(configuration)
    note_unused(folder)
    if as_json:
        written = {"format": folder.manifest.get("schema"), "versions": folder.manifest.get("versions", {})}
        judged = {**result_fields(folder.judgement), "accuracy": answer, "gaps": gap_fields(folder.judgement)}
        judged["assessment"] = assess(folder.facts).to_json() if folder.judgement else None
        judged |= acceptance_fields(acceptance)
        found = {"warnings": warnings, "run_again": _advise(folder), "missing_sources": missing}
        found["stages"] = {name: asdict(row) for name, row in rows.items()}
        typer.echo(format_json({"run": str(folder.root), **written, **judged, **found, "other_libraries": others}))
        return
    if answer:
        sections = configuration.sections
        is_done = all(row.status == "fresh" for name, row in rows.items() if name in (*sections, "workflow"))
        footer = suggest_next(folder, sections, has_exports="export" in sections) if is_done else []
        show(f"{summarize_run(folder, footer, acceptance)}\n")
    show("\n".join(_list_stages(rows)))
    if "fuse" in records and records["fuse"]["version"] < STAGES["fuse"].version:
        show(f"\nexport, volume and report use the results as they are: {records['fuse']['summary']}")
    if warnings:
        show(f"\nThis run is from version {find_release(records) or 'unknown'}. Its results may be wrong:")
        show("\n".join(f"  {text}" for text in warnings))
        show(f"With the photos in place: epitransfer run --out {quote(folder.root)}. Then export again.")
    if others:
        listed = ", ".join(f"{name} {then} (here {now})" for name, (then, now) in others.items())
        say(f"note: a new run may give other bytes: this one had {listed}. See status --libraries")
    for key, path in missing.items():
        say(f"note: the files of {key} are gone: {path}")


def _advise(folder: RunFolder) -> dict[str, Any]:
    """Whether to run a map of an earlier version again, why, and which of its exports to write again then."""
    records = folder.manifest.get("stages", {})
    reasons = [row._asdict() for row in list_wrong_results(records)]
    exports = [*map(str, ExportRecords(folder.root).read())] if reasons else []
    return {
        "answer": "yes" if reasons else "no",
        "made_by": find_release(records),
        "reasons": reasons,
        "exports": exports,
    }


def _list_stages(rows: dict[str, StatusRow]) -> list[str]:
    """A line for each stage; in a terminal, one for all that are in the same state."""
    if not is_brief():
        return [f"{name:<11} {row.status:<9}{row.because or row.summary}" for name, row in rows.items()]
    stages = defaultdict(list)
    for name, row in rows.items():
        stages[row.status, row.because].append(name)
    return [f"{state:<9}{', '.join(names)}{why and ': '}{why}" for (state, why), names in stages.items()]


def _list_missing_sources(configuration: Configuration) -> dict[str, str]:
    """The paths that are gone, by their settings."""
    configs = {name: config for name, config in configuration.sections.items() if name in STAGES}
    return {f"{name}.{key}": path for name, one in configs.items() for key, path in one.find_missing_sources().items()}
