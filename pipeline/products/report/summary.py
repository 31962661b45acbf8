"""The numbers of the report, the overview for the customer, and the summary for the operator."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Any

import pyarrow.compute as pc

from epitransfer.pipeline.core.facts import MapRegistration, TileState
from epitransfer.pipeline.core.progress import format_duration, format_length, list_first, pluralize
from epitransfer.pipeline.inputs.readers.files import as_list
from epitransfer.pipeline.products.report.accuracy_statement import list_advice
from epitransfer.pipeline.products.report.accuracy_table import LEGEND, Row, list_notes, tabulate_accuracy
from epitransfer.pipeline.products.report.delivered_heights import describe_surface_errors
from epitransfer.pipeline.products.report.figures import (
    MISSING,
    format_number,
    format_percent,
    method_label,
    sort_methods,
)
from epitransfer.pipeline.products.report.folders import hide_folder, hide_input_folders
from epitransfer.pipeline.products.report.quality_checks import find_issues
from epitransfer.pipeline.products.report.run_data import (
    RunData,
    count_depths_by_reason,
    count_values,
    covered_area_m2,
    delivered_checkpoints,
    point_quantiles,
    track_statistics,
)
from epitransfer.pipeline.quality.assessment import assess
from epitransfer.pipeline.quality.findings import FINDINGS, Doubt
from epitransfer.pipeline.quality.registration_words import describe_registration
from epitransfer.pipeline.quality.score_bases import Basis, choose_leading_basis, split_bases
from epitransfer.pipeline.quality.verdict import Judgement, Verdict, is_unusable

_INPUTS = {
    "Photos": ("ingest.photos",),
    "Videos and bags": ("ingest.videos", "ingest.bags"),
    "Logs": ("ingest.logs",),
    "Calibration": ("ingest.camera",),
    "Surveyed points": ("refine.control_points", "score.control_points"),
    "Known lengths": ("refine.distances",),
    "Tied to": ("refine.reference",),
    "Compared with": ("score.lidar", "score.depth_images"),
}

Numbers = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class KeyFigure:
    """A number at the top of the page, with its unit, its name and a line in small print."""

    value: str
    what: str
    detail: str = ""


# A line of a panel: its name and its text.
Line = tuple[str, str]
# By `truth.kind`. Earlier versions had one kind of tiles.
_REFERENCES = {
    "surface": "LiDAR tiles of the surface",
    "terrain": "a terrain model, compared only on open ground",
    "tiles": "LiDAR tiles",
    "sweeps": "LiDAR of the same flight",
}
_WITHOUT_SHIFT = "without the map's shift"
_MOST_TILES = 8  # metrics.json names all


@dataclass(frozen=True, slots=True)
class Overview:
    """What the customer reads first, in the page and in the PDF. It names no command."""

    verdict: Verdict | None  # None without points
    meaning: str
    doubts: tuple[str, ...]
    lines: tuple[Line, ...]
    gaps: str = ""  # what the map lacks
    table: tuple[Row, ...] = ()  # of accuracy, with its head
    legend: tuple[Line, ...] = LEGEND  # of that table
    accepted: bool | None = None  # None without `[accept]`
    answer: str = ""  # the same in words
    evidence: str = ""  # the limits that decide it, with their figures


def build_overview(numbers: Numbers, area_m2: float | None = None) -> Overview:
    """The overview from `report_numbers`. `area_m2` is that of the map; default: the area with points."""
    lines = tuple(_overview_lines(numbers, area_m2 or numbers["came_out"]["points"]["area_m2"]))
    overview = summarize_verdict(numbers.get("judgement"), lines)
    return overview if overview.verdict is Verdict.UNUSABLE else replace(overview, table=numbers.get("table", ()))


def summarize_verdict(judgement: Judgement | None, lines: tuple[Line, ...]) -> Overview:
    """A verdict in the words for the customer, above some lines."""
    if judgement is None:
        return Overview(None, "", (), lines)
    # A comparison has a reason of its own.
    doubts = dict.fromkeys(
        FINDINGS[Doubt(reason.doubt)].meaning if reason.doubt in FINDINGS else reason.sentence
        for reason in judgement.reasons
    )
    meaning = judgement.meaning
    if judgement.caution:
        meaning = f"{judgement.caution} {meaning if judgement.verdict is not Verdict.GOOD else ''}".strip()
    overview = Overview(judgement.verdict, meaning, tuple(doubts), lines, str(judgement.gaps or ""))
    if (acceptance := judgement.acceptance) is None:
        return overview
    return replace(overview, accepted=acceptance.is_accepted, answer=acceptance.answer, evidence=acceptance.reason)


def _overview_lines(numbers: Numbers, area_m2: float) -> Iterator[Line]:
    flown, dense = numbers["flown"], numbers["came_out"].get("dense")
    if (judgement := numbers.get("judgement")) and judgement.gaps:
        yield "Coverage", str(judgement.gaps)
    if is_unusable(judgement):
        yield "Accuracy", "None is stated, because the map is unusable."
    else:
        yield from numbers.get("accuracy", ())
    yield "Area", format_area(area_m2)
    if flown["date"]:
        yield "Flown on", flown["date"]
    if gsd_m := flown["gsd_m"]["median"]:
        heights = f"; a height every {format_length(dense['spacing_m'])}" if dense else ""
        yield "Resolution (GSD)", f"{format_length(gsd_m)} per pixel of a photo{heights}"
    if flown["crs"]:
        yield "Coordinate system", flown["crs"]


SITE_LINES = ("Area", "Flown on", "Resolution (GSD)", "Coordinate system")
"""Those of an overview that the page shows below its title."""


def headline(numbers: Numbers) -> list[KeyFigure]:
    """The most important numbers."""
    flown, points, good = numbers["flown"], numbers["came_out"]["points"], numbers["how_good"]
    unusable, density = is_unusable(numbers.get("judgement")), f"{format_number(points['per_m2'], 2)} per m²"
    n, what = (flown["usable"], "frames used") if flown.get("mapped") is None else (flown["mapped"], "photos mapped")
    cards = [
        KeyFigure(f"{n} / {flown['frames']}", what),
        KeyFigure(format_number(points["n"]), "sparse points" if "dense" in numbers["came_out"] else "points", density),
    ]
    if unusable or good is None or (good["truth"] and not good["truth"].get("n_with_reference", 1)):
        return cards
    return [*cards, *_list_depth_cards(good)]


def _list_depth_cards(good: Mapping[str, Any]) -> list[KeyFigure]:
    """The error of the depths without the shift of the map, if that is known; and the test of their sigmas."""
    method = good["calibration"]["method"]
    truth = good["truth"] or {}
    basis = choose_leading_basis(good)
    bases = split_bases(good)
    leading, delivered = bases[basis], bases[Basis.DELIVERED]
    errors = leading["methods"][method]["all"]
    shift = " · without the height of the whole map" if truth.get("height_removed_m") else ""
    if leading is not delivered:
        shift = f" · {basis}: {_WITHOUT_SHIFT}"
    detail = f"RMSE {format_number(errors['rmse'])} m · {format_number(errors['n'])} pixels{shift or ' · as delivered'}"
    if shift and (hidden := truth.get("shared_depth_sigma")):
        detail += f", which may hide a common error of {_format_error(hidden)}"
    if leading is not delivered and not truth.get("height_removed_m"):
        detail += f" · as delivered {_format_error(delivered['methods'][method]['all']['abs_rel'])}"
    cards = [KeyFigure(_format_error(errors["abs_rel"]), "mean relative depth error (AbsRel)", detail)]
    one, two = (format_percent(leading["calibration"][f"within_{k}_sigma"]) for k in (1, 2))
    detail = f"expected 68 % · within two sigmas {two}, expected 95 %{shift}"
    if shape := (good.get("registration") or {}).get("shape_check"):
        detail += f" · of the shape alone, {format_percent(shape['within_2_sigma'])} within two"
    return [*cards, KeyFigure(one, "of errors within one sigma", detail)]


def _format_error(share: float | None) -> str:
    return MISSING if share is None else f"{format_number(100.0 * share, 2)} %"


def flight_lines(numbers: Numbers) -> Iterator[Line]:
    """The panel "Flight"."""
    flown = numbers["flown"]
    yield "Frames", f"{flown['usable']} of {flown['frames']} usable" + (f", {flown['date']}" if flown["date"] else "")
    yield from path_lines(numbers)
    for camera in flown["cameras"]:
        size = f"{camera['width']} x {camera['height']}, {camera['model']}, f = {camera['fx']:.0f} px"
        source = camera["source"].removesuffix(", refined")
        yield "Camera", f"{camera['camera_id']}: {size}; calibration from {source}"
    for sortie in flown.get("sorties", ()):
        yield "Sortie", sortie.removeprefix("sortie ")
    yield from flown.get("processing", ())
    yield "Poses from", "; ".join(f"{one['value']} ({one['n']})" for one in flown["pose_sources"][:3]) or MISSING
    if sources := flown.get("position_sources"):
        yield "Positions from", "; ".join(f"{name} ({n})" for name, n in sources.items())
    if flown["crs"]:
        yield "Coordinate system of the points", flown["crs"]
    if flown["height_datum"]:
        yield "Heights in the log", f"{flown['height_datum']} ({flown['height_datum_why']})"


def path_lines(numbers: Numbers) -> Iterator[Line]:
    """How far and how high the drone flew."""
    flown = numbers["flown"]
    if flown["distance_m"] is not None:
        yield "Path", f"{format_number(flown['distance_m'])} m in {format_duration(flown['duration_s'])}"
    above, gsd, reach = flown["above_ground_m"], flown["gsd_m"], flown["range_m"]
    if above["median"] is not None:
        span = f"{format_number(above['p05'])} to {format_number(above['p95'])}"
        yield "Height above ground", f"{format_number(above['median'])} m ({span} m)"
    if gsd["median"] is not None:
        text = f"{format_number(100.0 * gsd['median'])} cm at the median range, {format_number(reach['median'])} m"
        yield "Ground sampling distance (GSD)", text


def output_lines(numbers: Numbers) -> Iterator[Line]:
    """The panel "Result"."""
    came = numbers["came_out"]
    pairs, points = came["pairs"], came["points"]
    yield "Pairs", f"{pairs['selected']} selected, {pairs['rejected']} rejected"
    yield "Matches", f"{came['inliers']:,} of {came['matches']:,} fit the camera geometry"
    residual = came["epipolar_residual_px"]
    if residual["as_logged"] is not None:
        used = "" if residual["used"] is None else f", {residual['used']:.2f} px with the refined poses"
        yield "Epipolar residual", f"{residual['as_logged']:.2f} px with the logged poses{used} (median of the pairs)"
    method = came["published_method"]
    if depths := came["depths"].get(method):
        kept = format_percent(depths["kept"] / depths["n"] if depths["n"] else None)
        yield "Depths", f"{depths['kept']:,} of {depths['n']:,} kept ({kept}), {method_label(method)}"
    density = format_number(points["per_m2"], 2)
    yield "Points", f"{points['n']:,}, {density} per m²"
    if gaps := numbers.get("gaps"):
        yield "Surface", str(gaps)
    if dense := came.get("dense"):
        yield "Dense points", f"{dense['points']:,}, {dense['spacing_m']:.2g} m apart, from {dense['maps']} depth maps"


def accuracy_lines(numbers: Numbers) -> Iterator[Line]:
    """The panel "Accuracy": what the table leaves out, and the depths against the reference."""
    if is_unusable(numbers.get("judgement")):
        yield "None", "The map is unusable, so no accuracy is stated."
        return
    yield from numbers.get("details", ())
    if (good := numbers["how_good"]) is None:
        yield "Depths", "They were not compared with a reference."
        return
    if truth := good["truth"]:
        met = f"{format_number(truth['n_with_reference'])} of {format_number(truth['n_matches'])} matches compared"
        kind = _REFERENCES.get(truth["kind"], truth["kind"])
        met += ", only in blocks that did not tie the map" if truth.get("held_out_block_m") else ""
        if removed_m := truth.get("height_removed_m"):
            met += f"; its heights were moved by {removed_m:+.2f} m, to those of the map"
        yield "Reference", f"{kind}, where visible within {truth['max_range_m']:g} m of the camera; {met}"
    yield from _coverage_lines(good)
    yield from _comparison(good)
    if good.get("registration"):
        found, has_datum = MapRegistration.of(good["registration"]), good.get("height_zero_m") is None
        yield "Map against the reference", " ".join(describe_registration(found, has_datum=has_datum))


def _coverage_lines(good: Mapping[str, Any]) -> Iterator[Line]:
    if not (coverage := good.get("coverage")):
        return
    yield "Compared", f"{format_percent(coverage['scored_share'])} of the {coverage['share_of']}"
    files = defaultdict(list)
    for tile in coverage["tiles"]:
        files[tile["state"], tile["reason"] or ""].append(tile["file"])
    for (state, reason), names in sorted(files.items(), key=lambda item: [*TileState].index(item[0][0])):
        more = f" and {len(names) - _MOST_TILES} more" if len(names) > _MOST_TILES else ""
        yield f"Tiles {state}", ", ".join(names[:_MOST_TILES]) + more + (f": {reason}" if reason else "")


def _comparison(good: Mapping[str, Any]) -> Iterator[Line]:
    """Whether the published method differs significantly from the best other one."""
    own = good["calibration"]["method"]
    basis = choose_leading_basis(good)
    methods = split_bases(good)[basis]["methods"]
    errors = {name: methods[name]["common"] for name in sort_methods(methods) if name not in good["untrained"]}
    others = [name for name, found in errors.items() if name != own and found["abs_rel"] is not None]
    if own not in errors or errors[own]["abs_rel"] is None or not others:
        return
    rival = min(others, key=lambda name: errors[name]["abs_rel"])
    mine, theirs = (find_interval(methods[name], "common", "abs_rel") for name in (own, rival))
    if not mine or not theirs:
        verdict = "too few frames to compare"
    elif mine[0] <= theirs[1] and theirs[0] <= mine[1]:
        verdict = "no significant difference"
    else:
        verdict = "better" if errors[own]["abs_rel"] < errors[rival]["abs_rel"] else "worse"
    names = f"{method_label(own)} compared with {method_label(rival)}"
    yield names, f"{verdict} ({format_number(errors[own]['n'])} common pixels, {basis})"


def find_interval(method: Mapping[str, Any], pixels: str, metric: str) -> Sequence[float] | None:
    """The 95 % interval of a metric of a method in metrics.json, on the pixels "common" or "all"."""
    return ((method.get("interval_95") or {}).get(pixels) or {}).get(metric)


def format_area(area_m2: float) -> str:
    """An area in hectares, or a small one in square metres."""
    return f"{format_number(area_m2 / 1e4, 2)} ha" if area_m2 >= 1000.0 else f"{format_number(area_m2)} m²"


def untrained_methods(run: RunData) -> frozenset[str]:
    """Methods whose network ran with random weights; their errors mean nothing."""
    return frozenset(name for name, model in (run.recorded.score.baselines or {}).items() if model.untrained)


def report_numbers(run: RunData, title: str | None = None) -> dict[str, Any]:
    """What the summary shows; without a title, the report is named after the date of the flight."""
    flown, came_out = _flight_numbers(run), _output_numbers(run)
    points, area_m2, quantiles = run.points, covered_area_m2(run), point_quantiles(run)
    n = points.rows if points else 0
    sigmas = {name: quantiles.pop(name) for name in ("sigma_h_m", "sigma_z_m")}
    came_out["points"] = {"n": n, "area_m2": area_m2, "per_m2": n / area_m2 if area_m2 else None, **sigmas}
    if "dense" in run.records:
        came_out["dense"] = run.recorded.dense.to_json()
    good = run.metrics and {**run.metrics, "untrained": untrained_methods(run)}
    assessment = assess(run.recorded, delivered_checkpoints(run))
    notes = [*list_notes(run.recorded, assessment)]
    found = {
        "title": title or default_title(run), "flown": flown | quantiles, "came_out": came_out, "how_good": good,
        "checkpoints": delivered_checkpoints(run), "judgement": run.judgement,
        "has_unit": run.recorded.ingest.has_unit, "has_place": run.has_place,
        "assessment": assessment, "table": tabulate_accuracy(run.recorded, assessment),
        "accuracy": [*describe_surface_errors(run), *((one.label, one.text) for one in notes if not one.is_detail)],
        "details": [(one.label, one.text) for one in notes if one.is_detail],
    }  # fmt: skip
    advice = " ".join(list_advice(run.recorded, assessment, run.judgement)) if run.judgement else ""
    numbers = {**found, "advice": advice, "distrust": find_issues(run, found)}
    return hide_input_folders(numbers, run.records)


def default_title(run: RunData) -> str:
    """The name of a report without a title."""
    date = flight_date(run)
    return f"Flight of {date}" if date else f"Survey from {pluralize(run.frames.num_rows, 'photo')}"


def flight_date(run: RunData) -> str | None:
    """The day of the first photo."""
    first = (run.frames.column("time").drop_null().to_pylist() or [None])[0]
    return first.date().isoformat() if first else None


def _flight_numbers(run: RunData) -> dict[str, Any]:
    facts = run.recorded.ingest
    usable = run.frames.filter(run.frames.column("usable"))
    used = set(usable.column("camera_id").to_pylist())
    return {
        "frames": run.frames.num_rows,
        "usable": usable.num_rows,
        "mapped": run.recorded.depth.mapped,
        "date": flight_date(run),
        **track_statistics(run),
        "cameras": [
            {name: row[name] for name in ("camera_id", "model", "width", "height", "fx", "fy", "source")}
            for row in run.cameras.to_pylist()
            if row["camera_id"] in used
        ],
        **({"sorties": [sortie.describe() for sortie in facts.sorties]} if facts.sorties else {}),
        "pose_sources": count_values(usable, "pose_source"),
        "position_sources": facts.position_sources,
        "height_datum": facts.height_datum,
        "height_datum_why": facts.height_datum_why,
        "crs": _name_crs(run),
        "processing": [("Focal length", _describe_focal_lengths(run)), *list_origins(run)],
    }


def _describe_focal_lengths(run: RunData) -> str:
    is_estimated = [error.determined for error in run.recorded.refine.focal_lengths]
    if not is_estimated:
        return "fixed"
    if all(is_estimated):
        return "estimated in the adjustment"
    which = f" for {is_estimated.count(False)} of {len(is_estimated)} cameras" if any(is_estimated) else ""
    return f"fixed{which}, because the flight does not determine it"


def _output_numbers(run: RunData) -> dict[str, Any]:
    reasons = count_depths_by_reason(run)
    selected = run.pairs.column("selected").to_pylist().count(True)
    refine = run.recorded.refine
    return {
        "pairs": {"selected": selected, "rejected": run.pairs.num_rows - selected},
        "matches": int(pc.sum(run.relative_poses.column("n_matches")).as_py() or 0),
        "inliers": int(pc.sum(run.relative_poses.column("n_inliers")).as_py() or 0),
        "epipolar_residual_px": {
            "as_logged": refine.median_epipolar_residual_px,
            "used": refine.median_epipolar_residual_after_px,
        },
        "published_method": run.published_method,
        "depths": {
            method: {
                "n": sum(by_reason.values()),
                "kept": by_reason.get("", 0),
                "masked_by_reason": {reason: n for reason, n in by_reason.items() if reason},
            }
            for method, by_reason in reasons.items()
        },
    }


def list_origins(run: RunData) -> Iterator[tuple[str, str]]:
    """A name and a text for the program, and for each kind of input."""
    versions = {record.get("versions", {}).get("epitransfer") for record in run.records.values()}
    yield "Program", f"EpiTransfer {', '.join(sorted(filter(None, versions)))}".strip()
    tiles = ((run.metrics or {}).get("coverage") or {}).get("tiles", ())
    used_tiles = {
        "score.lidar": [tile["file"] for tile in tiles if tile["state"] == TileState.USED],
        "refine.reference": [tile.file for tile in run.recorded.refine.reference_tiles if tile.state == TileState.USED],
    }
    for label, keys in _INPUTS.items():
        files = [file for key in keys for file in used_tiles.get(key) or as_list(run.setting(*key.split(".")))]
        if names := list(dict.fromkeys(hide_folder(file) for file in files if isinstance(file, str))):
            yield label, list_first(names)


def _name_crs(run: RunData) -> str | None:
    """That of the points, with its EPSG codes if it has any."""
    name = run.recorded.fuse.crs
    if run.points is None:
        return name
    parts = run.points.crs.sub_crs_list or [run.points.crs.to_2d()]
    codes = list(takewhile(bool, (part.to_epsg() for part in parts)))
    return f"{name} (EPSG:{'+'.join(map(str, codes))})" if codes else name
