"""`epitransfer status`: shows which stages are fresh, stale or missing, and whether to run an earlier map again."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from pipeline.engine.config import Configuration
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.verdict import gap_fields, verdict_fields
from pipeline.report.accuracy_statement import describe_accuracy
from stages.commands.json_output import format_json
from stages.runs.archived_runs import describe_earlier_points
from stages.runs.registry import STAGES
from stages.runs.rerun_advice import RerunAdvice
from stages.runs.workflow import stage_states, stored_configuration


def command(
    run: Annotated[Path, typer.Argument(help="Run folder.")],
    as_json: Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")] = False,
) -> None:
    """Checks whether inputs or settings changed since each stage ran, and what an earlier version got wrong."""
    folder = RunFolder(run)
    configuration = stored_configuration(folder)
    rows = {
        name: {
            "status": state.status,
            "because": state.reason,
            "summary": (folder.stage_record(name) or {}).get("summary", ""),
        }
        for name, state in stage_states(folder, configuration).items()
    }
    records = folder.manifest["stages"]
    answer, warnings = describe_accuracy(records), describe_earlier_points(records)
    advice = RerunAdvice.of(folder)
    missing = _list_missing_sources(configuration)
    if as_json:
        written = {"format": folder.manifest["schema"], "versions": folder.manifest.get("versions", {})}
        judged = {**verdict_fields(folder.judgement), "accuracy": answer, "gaps": gap_fields(folder.judgement)}
        found = {"warnings": warnings, "run_again": advice.to_json(), "missing_sources": missing, "stages": rows}
        typer.echo(format_json({"run": str(folder.root), **written, **judged, **found}))
        return
    if answer:
        typer.echo(f"{answer}\n")
    for name, row in rows.items():
        typer.echo(f"{name:<11} {row['status']:<9}{row['because'] or row['summary']}")
    if "fuse" in records and records["fuse"]["version"] < STAGES["fuse"].version:
        typer.echo(f"\nexport, volume and report use the results as they are: {records['fuse']['summary']}")
    if lines := list(advice.describe()):
        typer.echo("\n".join(["", *lines]))
    for key, path in missing.items():
        typer.echo(f"note: the files of {key} are gone: {path}", err=True)
    for text in warnings:
        typer.echo(f"warning: {text}", err=True)


def _list_missing_sources(configuration: Configuration) -> dict[str, str]:
    """The paths that are gone, by their settings."""
    configs = {name: config for name, config in configuration.sections.items() if name in STAGES}
    return {f"{name}.{key}": path for name, one in configs.items() for key, path in one.find_missing_sources().items()}
