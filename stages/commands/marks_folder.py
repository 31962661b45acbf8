"""Loads from a run what the search for targets needs, and writes the folder of `epitransfer marks`."""

from __future__ import annotations

import posixpath
from pathlib import Path
from typing import Any

import numpy as np
from pyproj import CRS

from epitransfer.pipeline.core.errors import MissingInformationError, UsageError, quote
from epitransfer.pipeline.core.facts import PlacedBy
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.flight import Flight, numpy_column, numpy_columns
from epitransfer.pipeline.core.geodesy.enu import LOCAL_WORLD
from epitransfer.pipeline.core.geodesy.map_datum import frame_at, with_map_datum
from epitransfer.pipeline.core.points.geoparquet import coordinates
from epitransfer.pipeline.core.points.reprojection import points_transform
from epitransfer.pipeline.core.progress import ProgressReporter, pluralize, say
from epitransfer.pipeline.core.workers.executors import local_executor
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.inputs.control_points import MarkablePhotos
from epitransfer.pipeline.inputs.images.image_files import image_files
from epitransfer.pipeline.inputs.readers.files import ImageNames
from epitransfer.pipeline.inputs.readers.text.positions_crs import CRS_FORMS, parse_crs_line
from epitransfer.pipeline.products.exports.files import is_vacant, new_folder
from epitransfer.pipeline.products.marking.gcp_file import format_gcp_list, load_points
from epitransfer.pipeline.products.marking.ground_views import MappedGround, PosedPhoto
from epitransfer.pipeline.products.marking.loose_maps import FEWEST_MARKED, copy_photos
from epitransfer.pipeline.products.marking.survey_marks import MarkedSurvey, MarkState, PosedMap, mark_survey
from epitransfer.pipeline.products.marking.survey_places import SITE_GRID
from epitransfer.pipeline.products.rasters.ortho.views import sample_points
from epitransfer.pipeline.products.report.marks_page import render_marks_page
from epitransfer.pipeline.quality.findings import find_loose_placement
from epitransfer.pipeline.quality.verdict import result_fields
from epitransfer.stages.engine.delivery import judge_map
from epitransfer.stages.engine.missing_sources import check_photos
from epitransfer.stages.engine.results import open_points
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import describe_staleness, stored_configuration

_GROUND_POINTS = 2_000_000


class _Marking(Work):
    @property
    def name(self) -> str:
        return "marks"


def mark_run(run: Path, points: str, out: Path, *, crs: str | None = None, jobs: int = 1) -> dict[str, Any]:
    """Writes index.html and gcp_list.txt into a new folder; returns what was found."""
    _check_vacant(out)
    survey = load_points(points, None if crs is None else _parse_crs(crs))
    site, images = _load_map(run)
    if survey.reading:
        say(f"note: the survey is {survey.reading}")
    if survey.reading and survey.unused_columns:
        say(f"note: its other columns are not read: {', '.join(survey.unused_columns)[:400]}")
    for text in survey.losses:
        say(f"warning: {text}")
    with local_executor(jobs) as executor:
        work = _Marking(executor, ProgressReporter())
        marked = mark_survey(survey, site, work)
        judgement = judge_map(RunFolder(run))
        found = _summarize(marked)
        page = render_marks_page(marked, images, run.absolute(), judgement)
        with new_folder(out) as folder:
            if marked.browsed:
                copy_photos(site.photos, folder, work)
            (folder / "index.html").write_bytes(page.encode())
            (folder / "gcp_list.txt").write_bytes(format_gcp_list(marked, images).encode())
            # The search may take long.
            _check_vacant(out)
    _tell(marked, found, run, out)
    return result_fields(judgement) | found


def _check_vacant(out: Path) -> None:
    if not is_vacant(out):
        raise UsageError(
            "E-MARKS-09", "the output folder is not empty", where=str(out), expected="a new or empty folder",
            hint="choose another --out; to keep earlier marks, give their gcp_list.txt as --points",
        )  # fmt: skip


def _parse_crs(text: str) -> CRS:
    try:
        return parse_crs_line(SITE_GRID if text.strip().lower() == "local" else text)
    except ValueError as error:
        raise UsageError(
            "E-MARKS-02", "unknown CRS", where="--crs", found=f"{text[:120]} ({error})",
            expected=f"{CRS_FORMS}; or local",
        ) from error  # fmt: skip


def _load_map(run: Path) -> tuple[PosedMap, dict[str, str]]:
    """The map, and the shortest unique name of each photo by frame_id."""
    points, folder = open_points(run), RunFolder(run)
    if stale := describe_staleness(folder, "fuse", "points"):
        say(f"warning: {stale}")
    facts = folder.facts
    placement = facts.ingest.placement
    if facts.ingest.world == LOCAL_WORLD and (placement is None or placement.by is PlacedBy.POSITIONS):
        raise MissingInformationError(
            "E-CONTROL-12", "control points cannot be used: this flight has no GNSS positions", where=str(run),
            expected="photos or a log with latitude and longitude",
        )  # fmt: skip
    if not facts.refine.frames_refined:
        raise UsageError(
            "E-MARKS-11", "the poses were not refined as a whole", where=str(run),
            hint=f"epitransfer run --out {quote(run)} --set refine.mode=flight",
        )  # fmt: skip
    check_photos(folder)
    tables = {name: read_table(folder.output_path(name), name) for name in ("frames", "refined_cameras", "poses")}
    files = image_files(tables["frames"], facts.ingest.photo_root or "", folder.output_path("images"), folder.cache)
    flight, refined = Flight.from_tables(tables, files), tables["poses"].filter(tables["poses"].column("refined"))
    frames = numpy_column(refined, "frame_id").tolist()
    stored = MarkablePhotos.of(tables["frames"])
    photos = [
        PosedPhoto(name, files[name], flight.cameras[name], flight.refined_poses[name], stored.find_track(name))
        for name in frames
    ]
    transform = points_transform(points, stored_configuration(folder).value("ingest.geoid"), facts)
    ground = MappedGround(transform.enu_from_crs(coordinates(sample_points(points, (), _GROUND_POINTS))))
    origin = facts.ingest.origin and with_map_datum(facts.ingest, facts.refine.map_datum).origin
    frame = None if origin is None else frame_at(origin)
    sigma_m = float(np.median(numpy_columns(refined, ("sigma_east_m", "sigma_north_m"))))
    paths = stored.paths
    names = ImageNames(paths)
    short = {name: posixpath.basename(path) for name, path in paths.items()}
    images = {name: one if names.find_frames(one) == (name,) else paths[name] for name, one in short.items()}
    return PosedMap(photos, ground, frame, points.crs, sigma_m, names, bool(find_loose_placement(facts))), images


def _summarize(marked: MarkedSurvey) -> dict[str, Any]:
    points: list[dict[str, Any]] = [
        {"name": one.point.name, "note": one.note}
        | {str(state): sum(view.state is state for view in one.views) for state in MarkState}
        for one in marked.points
    ]
    counts = [one["given"] + one["certain"] for one in points]
    summary = (
        f"{np.count_nonzero(counts)} of {pluralize(len(points), 'point')} marked, with {pluralize(sum(counts), 'mark')}"
    )
    if marked.shift_m is not None:
        summary += "; the map is off by {:+.2f} m east and {:+.2f} m north".format(*marked.shift_m)
    shift_m = None if marked.shift_m is None else marked.shift_m.tolist()
    return {"summary": summary, "marks": sum(counts), "shift_m": shift_m, "points": points, "outside": marked.outside}


def _tell(marked: MarkedSurvey, found: dict[str, Any], run: Path, out: Path) -> None:
    if marked.outside:
        say(f"warning: points that do not lie on the map: {', '.join(marked.outside)[:400]}")
    if marked.other_marks:
        first = marked.other_marks[0]
        say(
            f"warning: the page cannot show {pluralize(len(marked.other_marks), 'given mark')}, such as that of line "
            f"{first.line} in {first.image}; gcp_list.txt keeps them"
        )
    if not marked.is_searched:
        say(
            f"note: the map does not show where the points lie. Mark {FEWEST_MARKED} of them in {out / 'index.html'}, "
            "each in two photos; it then predicts the others. To search for their targets, save the list, then: "
            f"epitransfer marks {quote(run)} --points gcp_list.txt --out NEW_FOLDER"
        )
        return
    if not found["marks"]:
        say(f"warning: no target was found for certain; mark the points in {out / 'index.html'}")
        return
    for one in [one for one in found["points"] if not one["given"] + one["certain"]][:10]:
        say(f"note: {one['name']} is not marked: {one['note']}")
    setting = quote(f"refine.control_points={out / 'gcp_list.txt'}")
    say(f"note: check the marks in {out / 'index.html'}, then: epitransfer run --out {quote(run)} --set {setting}")
