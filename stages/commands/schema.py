"""`epitransfer schema` shows the columns of the tables, `epitransfer config` the settings of the stages."""

from __future__ import annotations

import json
import re
from typing import Annotated, Any

import typer

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.schemas import COMMON_SCORES, SCORES, SENSITIVITY, TABLES, TableSchema
from epitransfer.schemas.curves import CURVES
from epitransfer.schemas.flights import CATALOGUE, FLIGHTS
from epitransfer.schemas.photos import PHOTOS
from epitransfer.stages.commands.json_output import format_json

AsJson = Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")]

# In the others, no single photo or pair can fail.
_STAGES_WITH_FAILURES = ("ingest", "match", "dense")


def schema(
    table: Annotated[str | None, typer.Argument(help="Name of a table; default: all tables.")] = None,
    as_json: AsJson = False,
) -> None:
    """Shows type, unit, frame and meaning of every column."""
    of_runs = TABLES | {one.name: one for one in (SCORES, COMMON_SCORES, SENSITIVITY)}
    known = {**of_runs, CURVES.name: CURVES, FLIGHTS.name: FLIGHTS, PHOTOS.name: PHOTOS, CATALOGUE.name: CATALOGUE}
    table = table and table.lower()
    if table is not None and table not in known:
        raise UsageError("E-SCHEMA-01", f"unknown table {table}", expected=", ".join(known))
    chosen = [known[table]] if table else list(of_runs.values())
    if as_json:
        typer.echo(format_json({schema.name: _schema_as_dict(schema) for schema in chosen}))
        return
    for schema in chosen:
        typer.echo(f"{schema.name} (version {schema.version}): {schema.meaning}")
        for column in schema.columns:
            unit = f" [{column.unit}]" if column.unit else ""
            frame = f" ({column.frame})" if column.frame else ""
            typer.echo(f"  {column.name:<19} {column.type!s:<23} {column.meaning}{unit}{frame}")
        typer.echo("")


def _schema_as_dict(schema: TableSchema) -> dict[str, object]:
    names = ("name", "unit", "frame", "nullable", "meaning")
    columns = [
        {**{name: getattr(column, name) for name in names}, "type": str(column.type)} for column in schema.columns
    ]
    return {"version": schema.version, "meaning": schema.meaning, "columns": columns}


def config(
    stage: Annotated[str | None, typer.Argument(help="Name of a stage; default: all stages.")] = None,
    as_json: AsJson = False,
) -> None:
    """Shows default, unit and meaning of every setting, as used in a workflow file and by --set."""
    from epitransfer.stages.engine.registry import CONFIG_MODELS  # noqa: PLC0415 - slow, and `schema` does not need it

    stage = stage and stage.lower()
    if stage is not None and stage not in CONFIG_MODELS:
        raise UsageError("E-SCHEMA-02", f"unknown stage {stage}", expected=", ".join(CONFIG_MODELS))
    found: dict[str, dict[str, Any]] = {}
    for name in [stage] if stage else CONFIG_MODELS:
        model = CONFIG_MODELS[name]
        defaults = model.model_construct().model_dump(mode="json")
        found[name] = {}
        for key, info in model.model_fields.items():
            # The unit stands in the description: "Largest depth (m)".
            unit = re.search(r"\((m|px|deg|s|1|1/m)\)", info.description or "")
            found[name][key] = {
                "default": defaults[key],
                "unit": unit[1] if unit else "",
                "meaning": info.description or "",
            }
    if as_json:
        typer.echo(format_json(found))
        return
    for name, settings in found.items():
        typer.echo(f"[{name}]")
        for key, entry in select_acting(name, settings).items():
            default = "" if entry["default"] is None else f" = {json.dumps(entry['default'])}"
            typer.echo(f"  {key}{default}\n      {entry['meaning']}")
        typer.echo("")


def select_acting(stage: str, settings: dict[str, Any]) -> dict[str, Any]:
    """Without the one that all stages accept, where it does nothing."""
    return {key: one for key, one in settings.items() if key != "max_failed_share" or stage in _STAGES_WITH_FAILURES}
