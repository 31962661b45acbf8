"""`epitransfer compare`: what changed between two flights."""

from __future__ import annotations

import math
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from epitransfer.pipeline.core.errors import MissingInformationError, UsageError, quote
from epitransfer.pipeline.core.facts import HeightModel
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.writing import write_json
from epitransfer.pipeline.core.lengths import check_unit
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.core.versions import source_digest
from epitransfer.pipeline.core.workers.machine import choose_jobs
from epitransfer.pipeline.quality.rounding import format_estimate
from epitransfer.pipeline.quality.verdict import Judgement, join_judgements, result_fields, warn_of_verdict
from epitransfer.stages.commands.json_output import format_json
from epitransfer.stages.commands.options import Strict
from epitransfer.stages.engine.delivery import judge_delivery
from epitransfer.stages.engine.results import check_same_results, digest_results, has_dense_points, open_points
from epitransfer.stages.engine.run_folder import RunFolder

if TYPE_CHECKING:
    from epitransfer.pipeline.products.exports.files import Provenance


def command(
    before: Annotated[Path, typer.Argument(metavar="RUN_A", help="Run folder of the first flight.")],
    after: Annotated[Path, typer.Argument(metavar="RUN_B", help="Run folder of the second flight.")],
    out: Annotated[Path, typer.Option(metavar="FOLDER", help="New folder for the map, the report and the files.")],
    as_json: Annotated[bool, typer.Option("--json", help="Print the results as one JSON object.")] = False,
    no_site: Annotated[
        bool, typer.Option("--no-site", help="Leave out index.html, whose orthophotos take most of the time.")
    ] = False,
    jobs: Annotated[
        int | None, typer.Option(min=1, help="Number of processes; default: one per core, if the memory allows.")
    ] = None,
    strict: Strict = True,
) -> None:
    """Shows where the surface changed, by how much, and whether the change is larger than its error.

    Most of the ground must be unchanged: it shows the shift between both maps.
    """
    found, judgement = write_comparison(
        before, after, out, with_site=not no_site, jobs=choose_jobs(jobs), strict=strict
    )
    remark = warn_of_verdict(judgement)
    typer.echo(format_json(found) if as_json else f"{out}: {found['summary']}{remark}")


def write_comparison(
    before: Path, after: Path, out: Path, *, with_site: bool = True, jobs: int = 1, strict: bool = True
) -> tuple[dict[str, Any], Judgement | None]:
    """Writes the folder; returns the content of `changes.json`, and the verdict on both maps and how they agree."""
    # Slow to import, and `--help` does not need them.
    from epitransfer.pipeline.core.geodesy.site_grid import is_same_site_grid  # noqa: PLC0415
    from epitransfer.pipeline.core.points.geoparquet import PointDataset  # noqa: PLC0415
    from epitransfer.pipeline.products.exports.files import Provenance, new_folder  # noqa: PLC0415
    from epitransfer.pipeline.products.measuring.changes import (  # noqa: PLC0415
        SIGNIFICANT,
        compare_surfaces,
        write_changed_points,
        write_changes,
    )
    from epitransfer.pipeline.products.measuring.flight_agreement import describe_limits, judge_agreement, stated_errors  # noqa: PLC0415
    from epitransfer.pipeline.products.report.change_report import name_runs, render_change_report  # noqa: PLC0415
    from epitransfer.stages.commands.compare_site import write_site  # noqa: PLC0415

    runs = RunFolder(before), RunFolder(after)
    for run in runs:
        check_unit(run.facts.ingest, "a comparison", run.root)
    of_first, of_second = (judge_delivery(run, strict=strict).require() for run in runs)
    of_both = join_judgements({"first flight": of_first, "second flight": of_second})
    provenance = Provenance(runs[1], digest_json([*map(digest_results, runs), source_digest(), with_site]))
    _check_out(out, provenance)
    _check_heights(before, after)
    # Dense points also cover trees and plain roofs. Against sparse ones, these would count as changes.
    has_dense = [has_dense_points(run) for run in (before, after)]
    dense = all(has_dense)
    if any(has_dense):
        say("note: using the dense points" if dense else "note: using the sparse points; only one run has dense ones")
    first = open_points(before, dense=dense)
    same_grid = is_same_site_grid(first.crs, PointDataset(after / "points").crs)
    second = open_points(after, None if same_grid else first.crs, dense=dense)
    stated = stated_errors(*(run.facts for run in runs))
    changes = compare_surfaces(first, second, stated.horizontal_m if stated else math.inf)
    changed = changes.labels > 0
    added, added_sigma = changes.total(1.0)
    removed, removed_sigma = changes.total(-1.0)
    cell_m2 = changes.cell_m2
    compared_m2, changed_m2 = float((changes.sigma_m > 0.0).sum() * cell_m2), float(changed.sum() * cell_m2)
    east, north, up = changes.shift_m
    summary = (
        f"{changed_m2:.0f} of {compared_m2:.0f} m² changed; added {format_estimate(added, added_sigma)} m³, removed "
        f"{format_estimate(removed, removed_sigma)} m³; a shift of the second map by {east:.2f} m east, "
        f"{north:.2f} m north and {up:.2f} m up was taken out"
    )
    judgement = judge_agreement(changes, stated, of_both)
    notes = describe_limits(changes, is_dense=dense)
    first_name, second_name = name_runs(before.resolve(), after.resolve())
    found = {
        **result_fields(judgement),
        "summary": summary,
        "before": first_name,
        "after": second_name,
        "points": "dense" if dense else "sparse",
        # The first map is the reference of the second, and has all that stands on the ground.
        "reference_kind": HeightModel.SURFACE.value,
        "compared_m2": compared_m2,
        "changed_m2": changed_m2,
        "significant_sigmas": SIGNIFICANT,
        "added_m3": added,
        "added_sigma_m3": added_sigma,
        "removed_m3": removed,
        "removed_sigma_m3": removed_sigma,
        "map_shift_m": changes.shift_m,
        "notes": notes,
        "areas": [asdict(area) for area in changes.areas],
    }
    with new_folder(out, provenance=provenance) as folder:
        write_changes(changes, first.crs, folder / "changes.tif", judgement)
        write_changed_points(changes, second, folder / "points.parquet", judgement)
        page = render_change_report(changes, first.crs, found, judgement)
        (folder / "report.html").write_text(page, encoding="utf-8")
        write_json(folder / "changes.json", found)
        if with_site:
            write_site(((runs[0], first), (runs[1], second)), changes, found, folder, judgement, jobs)
        # A comparison may take long.
        _check_out(out, provenance)
        for run in runs:
            check_same_results(run)
    for text in notes:
        say(f"note: {text}")
    if with_site:
        say(f"note: to see both flights side by side, open {out / 'index.html'}")
    return found, judgement


def _check_out(out: Path, provenance: Provenance) -> None:
    from epitransfer.pipeline.products.exports.files import Destination, check_writable, is_vacant  # noqa: PLC0415

    if not (is_vacant(out) or Destination(out, None, None, provenance, is_folder=True).is_incomplete):
        raise UsageError(
            "E-COMPARE-02", "the output folder is not empty", where=str(out), expected="a new or empty folder",
            hint="choose another --out",
        )  # fmt: skip
    check_writable(out / "changes.json")


def _check_heights(*runs: Path) -> None:
    """Names the run whose heights cannot be converted to those of the other one."""
    from epitransfer.pipeline.core.geodesy.crs import crs_height_datum, height_datum_hint  # noqa: PLC0415
    from epitransfer.pipeline.core.geodesy.enu import is_engineering  # noqa: PLC0415
    from epitransfer.pipeline.core.geodesy.vertical_datums import UNCONVERTIBLE, describe_heights  # noqa: PLC0415
    from epitransfer.pipeline.core.points.geoparquet import PointDataset  # noqa: PLC0415

    datums = {run: crs_height_datum(crs) for run in runs if not is_engineering(crs := PointDataset(run / "points").crs)}
    for run, datum in datums.items():
        if datum in UNCONVERTIBLE and len(set(datums.values())) > 1:
            raise MissingInformationError(
                "E-HEIGHT-06", "the heights of the two maps cannot be compared", where=str(run),
                found="; ".join(f"{one} has {describe_heights(its)}" for one, its in datums.items()),
                expected="the same height datum, or two datums that a geoid connects",
                hint=f"{height_datum_hint(datum)}. Add settings to: epitransfer run --out {quote(run)}",
            )  # fmt: skip
