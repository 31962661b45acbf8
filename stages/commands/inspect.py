"""`epitransfer inspect`: shows what photos, logs, bags, tiles, tables or run folders contain."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Annotated, Any

import typer

from epitransfer.pipeline.core.progress import format_duration
from epitransfer.pipeline.core.terminal import show
from epitransfer.pipeline.core.workers.machine import default_jobs
from epitransfer.pipeline.ingest.inspection import advise, describe
from epitransfer.pipeline.inputs.readers.log_formats import read_log
from epitransfer.pipeline.inputs.readers.photos.photo_records import glance_at_photo
from epitransfer.stages.commands.json_output import format_json
from epitransfer.stages.engine.estimates import Workload, list_export_steps, measure_slowness

# Those of a run without a workflow. To ask the registry would import the settings of all stages.
USUAL_STAGES = ("ingest", "pair", "match", "refine", "depth", "fuse", "report")
_USUAL_PRODUCTS = ("orthophoto", "surface", "terrain", "contours", "dense")
_SHOWN_NAMES = 20


def command(
    source: Annotated[list[str], typer.Argument(metavar="SOURCE...", help="Any input of a run, a table, or a run.")],
    as_json: Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")] = False,
) -> None:
    """Shows counts, time span, clock, poses, camera, heights and problems of each source, and the next command."""
    read = cache(glance_at_photo)
    reader = cache(read_log)
    found = []
    for name in source:
        others = [other for other in source if other != name]
        found += [_describe_workflow(name)] if name.lower().endswith(".toml") else describe(name, read, others, reader)
    estimate = _estimate_run([item for item in found if item["kind"] == "photos"])
    if as_json:
        typer.echo(format_json({"sources": found, "estimate": estimate}))
        return
    details = [line for item in found for line in format_source(item)]
    details += [_format_estimate(estimate)] if estimate else []
    # A folder may also hold videos and captions, which its photos do not need.
    advice = advise([item for item in found if item["source"] in source], read, reader)
    # A person wants the answer first, and scripts read it in the last line.
    answer = [advice[-1], ""] if advice and sys.stdout.isatty() else []
    show("\n".join([*answer, *details, *advice]))


def _describe_workflow(name: str) -> dict[str, Any]:
    from epitransfer.stages.engine.config import load_workflow  # noqa: PLC0415 - slow to import
    from epitransfer.stages.engine.registry import CONFIG_MODELS  # noqa: PLC0415

    sections = load_workflow(Path(name), CONFIG_MODELS)
    settings = {f"{section}.{key}": value for section, keys in sections.items() for key, value in keys.items()}
    return {"kind": "workflow", "source": name, "sections": list(sections), "values": settings}


def _estimate_run(folders: Sequence[Mapping[str, Any]]) -> dict[str, Any] | None:
    """Time and disk space of a run with the defaults, on this machine; None without photos."""
    if not (photos := sum(one["photos"] for one in folders)):
        return None
    megapixels = sum(one["photos"] * one["megapixels"] for one in folders) / photos
    load, slowness = Workload(photos, megapixels, default_jobs()), measure_slowness()
    sparse_s = sum(map(load.seconds, USUAL_STAGES))
    exports_s = sum(map(load.seconds, list_export_steps(_USUAL_PRODUCTS, dense=True)))
    return {
        "jobs": load.jobs,
        "seconds": round(slowness * sparse_s),
        "megabytes": round(load.megabytes(dense=False)),
        "dense_seconds": round(slowness * (sparse_s + load.seconds("dense"))),
        "dense_megabytes": round(load.megabytes(dense=True)),
        "export_seconds": round(slowness * exports_s),
        "export_megabytes": round(load.chain_megabytes()),
    }


def _format_estimate(estimate: Mapping[str, Any]) -> str:
    sparse, dense = (
        f"{format_duration(estimate[f'{kind}seconds'])} and {_format_size(estimate[size])}"
        for kind, size in (("", "megabytes"), ("dense_", "dense_megabytes"))
    )
    return (
        f"estimate for --jobs {estimate['jobs']}: {sparse} of the disk; with --dense, {dense}, "
        f"and {format_duration(estimate['export_seconds'])} more for orthophoto, surface, terrain, contours and LAZ; "
        f"with these, the mesh and the web map, {_format_size(estimate['export_megabytes'])} of the disk"
    )


def _format_size(megabytes: float) -> str:
    return f"{float(f'{megabytes:.2g}'):.0f} MB"


def format_source(item: Mapping[str, Any]) -> Iterator[str]:
    """The text lines for one source; empty values are left out."""
    yield f"{item['kind']}: {item['source']}"
    for key, value in item.items():
        if key in {"kind", "source"} or value in ("", [], {}):
            continue
        if key == "unused":
            yield from map(_format_unused, value)
        elif isinstance(value, list) and value and isinstance(value[0], Mapping):
            yield f"  {key}"
            yield from (f"    {_format_value(entry)}" for entry in value)
        else:
            yield f"  {key:<20}{_format_value(value)}"


def _format_unused(entry: Mapping[str, Any]) -> str:
    shown = entry["names"][:_SHOWN_NAMES]
    more = f" and {entry['count'] - len(shown)} more" if entry["count"] > len(shown) else ""
    label = "warning: not used" if entry["is_suspect"] else "not used"
    return f"  {label:<20}{', '.join(shown)}{more} ({entry['reason']})"


def _format_value(value: object) -> str:
    if isinstance(value, Mapping):
        return ", ".join(f"{key} {_format_value(part)}" for key, part in value.items())
    if isinstance(value, list):
        numeric = len(value) == 2 and all(isinstance(part, float) or _is_time(part) for part in value)
        return (" .. " if numeric else ", ").join(_format_value(part) for part in value)
    return f"{value:.9g}" if isinstance(value, float) else str(value)


def _is_time(value: object) -> bool:
    return isinstance(value, str) and value[4:5] == "-"
