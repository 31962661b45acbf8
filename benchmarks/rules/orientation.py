"""What each rule of the orientation earns. Most trials are cases of the replay: see `benchmarks/replay/cases.py`."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial, partialmethod
from pathlib import Path
from unittest import mock

import numpy as np
import pyarrow.parquet as pq

from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.small_sets import judge_set, write_copy
from benchmarks.replay.gimbal_windows import map_stretch
from benchmarks.replay.scores import replay_case
from benchmarks.rules.suite import Evidence, Figures, Suite, Trial, run_command
from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.log_sources import read_sources
from epitransfer.pipeline.ingest.georeferencing.log_streams import select_streams
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES, OrientationOptions
from epitransfer.pipeline.ingest.orientation.timing.video_timing import align_videos
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph
from epitransfer.stages import ingest
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.files.flown_videos import FlownPath, write_flown_video, write_subtitles

# Marks a planted link in the table of overlaps.
_FALSE_MATCHES = 77_777


def _plant_false_links(graph: ViewGraph, link_neighbours: Callable[[ViewGraph], None]) -> None:
    """Copies every twelfth pair to an earlier photo, as if two places looked alike."""
    link_neighbours(graph)
    for link in graph.list_links()[::12]:
        if link.src >= 2:
            graph.links.setdefault((link.ref, link.src - 2), replace(link, src=link.src - 2, n_matches=_FALSE_MATCHES))


def _measure_case(case: str, options: OrientationOptions, folder: Path) -> Figures:
    """A case of the replay; with ",false" at its end, some false pairs are planted."""
    planted = mock.patch.object(
        ViewGraph, "link_neighbours", partialmethod(_plant_false_links, ViewGraph.link_neighbours)
    )
    run = folder / case.removesuffix(",false")
    with planted if case.endswith(",false") else nullcontext():
        scores = replay_case(run.name, folder.parents[2] / "replay", folder, options)
    if "refused" in scores:
        return {"refused": 1.0}
    names = "tie_points", "overlaps", "cameras", "first_cameras"
    tables = {name: pq.read_table(run / f"{name}.parquet") for name in names}
    overruled = RunFolder(run).facts.ingest.overruled_poses
    depths = tables["tie_points"]["depth_m"].to_numpy()
    return {
        "refused": 0.0,
        "CPU s": scores["CPU s"],
        "photos in the largest part": scores["part"],
        "wrong photos": scores["wrong"],
        "error %": scores.get("error %", np.nan),
        "maps with a scale 50 % off": float(not -33.0 < scores.get("scale %", 0.0) < 50.0),
        **({"scale error %": abs(scores["scale %"])} if "scale %" in scores else {}),
        "pairs": tables["overlaps"].num_rows,
        "false pairs": tables["overlaps"]["n_tie_points"].to_pylist().count(_FALSE_MATCHES),
        "tie points twice too far": np.count_nonzero(depths > 2.0 * np.median(depths)) if len(depths) else 0,
        "attitudes replaced": len(overruled.attitudes_deg),
        "positions replaced": len(overruled.positions_m),
        "lenses": tables["cameras"].num_rows,
        "fisheyes": tables["cameras"]["model"].to_pylist().count("fisheye"),
        "given focal length px": float(np.median(tables["cameras"]["fx"])),
        "adjusted focal length px": float(np.median(tables["first_cameras"]["fx"].to_pylist() or np.nan)),
    }


def _measure_ingest(name: str, options: OrientationOptions, folder: Path) -> Figures:
    """For the rules that change the features, or save the time of matches which the replay keeps."""
    shutil.rmtree(folder / "run", ignore_errors=True)
    start_s = time.process_time()
    words = ["run", "--photos", CACHE / name / "photos", "--out", folder / "run", "--from", "ingest", "--to", "ingest"]
    if run_command(words, folder / "log", ingest=options):
        raise SystemExit(f"{name} gave no poses; see {folder / 'log'}")
    counts = RunFolder(folder / "run").facts.ingest.orientation
    return {"photos joined": counts.frames_oriented, "pairs": counts.overlaps, "CPU s": time.process_time() - start_s}


def _measure_stretch(stretch: str, options: OrientationOptions, folder: Path) -> Figures:
    outcome, _ = map_stretch(stretch, folder, options)
    return {"right": outcome == "right"}


def _summarize(rows: Sequence[Figures]) -> Figures:
    """Means of the errors, and sums of the rest. A refused case has no errors."""
    names = dict.fromkeys(name for row in rows for name in row)
    values = {name: [row[name] for row in rows if name in row] for name in names}
    return {name: float(np.nanmean(some) if "error" in name else np.sum(some)) for name, some in values.items()}


def _measure_sample(case: str, options: OrientationOptions, folder: Path) -> Figures:
    """Maps SET[,COPY] of `small_sets`."""
    name, _, copy = case.partition(",")
    photos = folder / "photos" if copy else CACHE / name / "photos"
    if copy and not photos.exists():
        write_copy(CACHE / name / "photos", copy, photos)
    words = ["run", "--photos", photos, "--out", folder / "run", "--to", "fuse", "--from", "ingest"]
    with mock.patch.object(ingest, "run", partial(ingest.run, options=options)):
        if run_command(words, folder / "log"):
            raise SystemExit(f"{case} gave no map; see {folder / 'log'}")
    cells = judge_set(name, copy, folder / "run")
    cells["parts"] = cells["parts"].partition("+")[0]
    titles = {"parts": "photos in the largest part", "tilt": "tilt error deg", "zoom": "zoom found"}
    return {title: float(cells[key]) for key, title in titles.items() if key in cells}


def _measure_pair(case: str, options: OrientationOptions, folder: Path) -> Figures:
    """Orients two photos, SET,NUMBER,NUMBER. Without a first model, no second pass can help."""
    name, *numbers = case.split(",")
    files = sorted((CACHE / name / "photos").iterdir())
    (photos := folder / "photos").mkdir(exist_ok=True)
    for number in numbers:
        shutil.copy2(files[int(number)], photos)
    words = ["run", "--photos", photos, "--out", folder / "run", "--from", "ingest", "--to", "ingest"]
    is_refused = run_command(words, folder / "log", ingest=options)
    return {"oriented": not is_refused and pq.read_table(folder / "run" / "first_poses.parquet").num_rows == 2}


_PATHS = {
    "corner": FlownPath([(0, -50, -30, 90), (14, 20, -30, 90), (28, 20, 40, 90)]),
    "straight": FlownPath([(0, -50, 3, 90), (22, 50, 5, 90)]),
    "stop": FlownPath([(0, -50, 3, 90), (7, -18, 3, 90), (9.5, -18, 3, 90), (24.5, 50, 5, 90)]),
    "circle": FlownPath([(t, 25 * np.sin(t / 5), 25 * np.cos(t / 5), 90) for t in np.arange(0.0, 23.0, 0.1)]),
}
# The path in the video, its first and last second, its speed; the path in the subtitles, and their last second.
_VIDEOS = {
    "trimmed": ("corner", 6.0, 20.0, 1.0, "corner", 28.0),
    "trimmed-0.67": ("corner", 8.0, 19.0, 0.67, "corner", 28.0),
    "trimmed-1.25": ("corner", 5.0, 22.0, 1.25, "corner", 28.0),
    "trimmed-1.5": ("corner", 4.0, 24.0, 1.5, "corner", 28.0),
    "trimmed-2": ("corner", 3.0, 23.0, 2.0, "corner", 28.0),
    "other-clip": ("straight", 0.0, 8.0, 1.0, "circle", 8.0),
    "similar-clip": ("straight", 0.0, 16.0, 1.0, "stop", 16.0),
}


def _measure_video(case: str, options: OrientationOptions, folder: Path) -> Figures:
    shown, first_s, last_s, speed, logged, logged_s = _VIDEOS[case]
    if not (video := folder / "clip.MP4").with_suffix(".SRT").exists():
        write_flown_video(video, _PATHS[shown].picture, first_s, last_s, speed=speed)
        write_subtitles(video, partial(_PATHS[logged].cue, gimbal=False), 0.0, logged_s)
    sources = read_sources(Work(), [], [], [str(video)], frozenset(), select_streams, None, None)
    try:
        (found,) = align_videos(Work(), sources, options)
    except InputError:
        return {"refused": 1.0, "wrong": 0.0, "wrong without a warning": 0.0}
    ends_s = found.images.time_ns[[0, -1]] / 1e9 if found.images else np.zeros(2)
    wrong = shown != logged or np.abs(ends_s - (first_s, last_s)).max() > 1.0
    return {"refused": 0.0, "wrong": wrong, "wrong without a warning": wrong and not found.streams.log.losses}


def _replay(*cases: str) -> Trial:
    return Trial(cases, _measure_case, _summarize)


_UNKNOWN = "not recorded"
_SIZE = ("photos in the largest part", "wrong photos")
_SHAPE = ("wrong photos", "error %")
_PARK = "a rendered solar park"
_TOWERS = "tower and three copies"
_TURNS = ("fields,12", "fields,30", "fields,33", "campus,45", "campus,90")
_STRETCHES = "five stretches that turn or hover"
SUITE = Suite(
    ALL_RULES,
    {
        "deer": Trial(["deer"], _measure_ingest),
        "ingest of chia": Trial(["chia"], _measure_ingest),
        "ingest of h20t": Trial(["h20t"], _measure_ingest),
        _STRETCHES: Trial([f"{stretch},15,none" for stretch in _TURNS], _measure_stretch, _summarize),
        "caliterra": _replay("caliterra"),
        "halt, lund": _replay("halt-zoom", "lund,bare"),
        "swindale": _replay("swindale"),
        "chia": _replay("chia"),
        "single strips": _replay("sheffield,100-108", "h20t,16-24"),
        "weedon": _replay("weedon"),
        "river": _replay("river"),
        "brighton, orbit without poses": _replay("brighton", "orbit,bare"),
        "false pairs": _replay("h20t,16-48,false", "sheffield,100-132,false", "weedon,false"),
        "one altitude 150 m off": _replay("weedon,altitude"),
        "yaw 53° off": _replay("h20t,16-48,yaw"),
        "positions of other photos": _replay("h20t,16-48,other", "brighton,other"),
        "positions 30 m off, no attitudes": _replay(
            "sheffield,100-108,vague", "h20t,16-24,vague", "brighton,0-6,vague"
        ),
        "no poses, shuffled": _replay("sheffield,0-60,bare,shuffled"),
        "tower with a zoom": _replay("tower-zoom"),
        "a room without poses": _replay("room"),
        _PARK: _replay("park"),
        "that park without poses": _replay("park,bare"),
        "an orchard": _replay("orchard"),
        "focal length 40 % off": _replay("seneca,82-114,focal"),
        "doubtful focal length 45 % off": _replay("weedon,doubtful"),
        "a generated fisheye": _replay("fisheye"),
        _TOWERS: _replay("tower", "tower-tag3", "tower-tag6", "tower-tag8"),
        "monstree with a zoom of 1.5": _replay("monstree-zoom"),
        "berlin, kitchen": Trial(["berlin", "kitchen"], _measure_sample, _summarize),
        "three wide pairs, each alone": Trial(
            ["swindale,0,1", "swindale,118,119", "lund,21,23"], _measure_pair, _summarize
        ),
        "generated videos": Trial([*_VIDEOS], _measure_video, _summarize),
    },
    {
        "fixed_content": Evidence("deer", {"deer": ["photos joined", "pairs"]}),
        "pattern_stretches": Evidence("deer", {"deer": ["photos joined", "pairs"]}),
        "plenty_matches": Evidence(_UNKNOWN, {"ingest of h20t": ["CPU s"]}),
        "hopeless_matches": Evidence("chia", {"ingest of chia": ["CPU s", "pairs"]}),
        "shared_neighbours": Evidence(_UNKNOWN, {_PARK: _SHAPE}),
        "plausible_pose": Evidence(_UNKNOWN, {"that park without poses": _SIZE}),
        "second_pass": Evidence("lund, tower, halt", {_TOWERS: _SIZE, "three wide pairs, each alone": ["oriented"]}),
        "idle_rounds": Evidence("chia, swindale, three samples", {"chia": ["CPU s", "photos in the largest part"]}),
        "resection_points": Evidence("no data: as many as a pair needs", {_TOWERS: _SIZE}),
        "predicted_pairs": Evidence("swindale", {"swindale": [_SIZE[0], "pairs"]}),
        "probed_pairs": Evidence("campus", {"brighton, orbit without poses": ["CPU s", "pairs"]}),
        "least_joint_cover": Evidence("tower, halt", {"halt, lund": _SIZE}),
        "repeated_scenes": Evidence("the orchard", {"an orchard": _SHAPE}),
        "least_agreeing_share": Evidence("no data", {"false pairs": ["false pairs", "error %"]}),
        "vertical_edges": Evidence("berlin, lund, kitchen", {"berlin, kitchen": ["tilt error deg"]}),
        "zoom_factor": Evidence("copies of three samples", {"monstree with a zoom of 1.5": ["lenses", "error %"]}),
        "confirming_miss_deg": Evidence(_UNKNOWN, {"single strips": ["CPU s"]}),
        "similar_rounds": Evidence("eight flights without poses", {"no poses, shuffled": [_SIZE[0], "error %"]}),
        "twin_cost": Evidence("hololens", {"a room without poses": _SHAPE}),
        "twins_by_positions": Evidence("fields, campus", {_STRETCHES: ["right"]}),
        "pilot_photos": Evidence("river", {"river": ["CPU s"]}),
        "plain_model": Evidence("fields, campus", {_STRETCHES: ["right"]}),
        "behind_plane": Evidence("the solar park", {_PARK: ["tie points twice too far"]}),
        "full_vote_matches": Evidence("the solar park", {"tower with a zoom": _SHAPE}),
        "weak_share": Evidence("the solar park", {_PARK: _SHAPE, "that park without poses": _SHAPE}),
        "loose_share": Evidence("caliterra", {"caliterra": [*_SIZE, "pairs"]}),
        "false_link_sigmas": Evidence(_UNKNOWN, {_PARK: _SHAPE}),
        "link_error_px": Evidence(_UNKNOWN, {"false pairs": ["false pairs"]}),
        "other_flight_share": Evidence(_UNKNOWN, {"positions of other photos": ["refused"]}),
        "largest_scale_sigma": Evidence(
            "no data: three sigmas from no scale", {"positions 30 m off, no attitudes": ["maps with a scale 50 % off"]}
        ),
        "wrong_angle_deg": Evidence(_UNKNOWN, {"yaw 53° off": ["attitudes replaced"]}),
        "wrong_position_share": Evidence(_UNKNOWN, {"one altitude 150 m off": ["positions replaced"]}),
        "other_model_k1": Evidence("no data: midway between the models", {"a generated fisheye": ["fisheyes"]}),
        "wrong_video_share": Evidence(_UNKNOWN, {"generated videos": ["wrong"]}),
        "doubtful_video_share": Evidence(_UNKNOWN, {"generated videos": ["wrong without a warning"]}),
        "rival_timings": Evidence(_UNKNOWN, {"generated videos": ["wrong"]}),
        "video_speed_doublings": Evidence(_UNKNOWN, {"generated videos": ["wrong"]}),
    },
)
