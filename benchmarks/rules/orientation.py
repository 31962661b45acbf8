"""What each rule of the orientation earns.

The truth of a flight is its run up to `refine`, with all rules. A case is named FLIGHT[,FIRST-LAST][,DAMAGE]. It
orients some photos of that run again, with its features, after the damage was done to the tables of the log.
"""

from __future__ import annotations

import fcntl
import pickle
import shutil
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from scipy.spatial.transform import Rotation

from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.small_sets import judge_set, write_copy
from benchmarks.flights.without_positions import fit_similarity
from benchmarks.rules.suite import Evidence, Figures, Suite, Trial, run_command
from benchmarks.support.photo_sets import shared_folder
from pipeline.engine.errors import InputError, MissingInformationError
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.work import Work
from pipeline.flight import camera_pose_row, camera_poses_from_table, measured_poses_from_table
from pipeline.geometry.arrays import Floats
from pipeline.geometry.cameras import Camera
from pipeline.geometry.groups import label_components
from pipeline.geometry.poses import CameraPose
from pipeline.geometry.rotations import rotation_from_quaternion, rotation_from_vector, vector_from_rotation
from pipeline.georeferencing.log_sources import read_sources
from pipeline.georeferencing.log_streams import select_streams
from pipeline.images.image_files import image_files
from pipeline.orientation import model
from pipeline.orientation.fixed_content import find_fixed_content
from pipeline.orientation.lens_checks import Row
from pipeline.orientation.links import Link
from pipeline.orientation.log_checks import PositionSource
from pipeline.orientation.options import ALL_RULES, OrientationOptions
from pipeline.orientation.oriented_tables import OrientedTables, orient_tables
from pipeline.orientation.video_timing import align_videos
from pipeline.readers.photos.camera_intrinsics import DOUBTFUL_FOCAL_SIGMA
from stages import ingest
from tests.support.files.flown_videos import FlownPath, write_flown_video, write_subtitles
from tests.support.files.tag_damages import write_damaged
from tests.support.flights import SMALL
from tests.support.scenes.survey_photos import write_survey

# Large flights give only these photos.
_PHOTOS = {"sheffield": slice(100, 132), "seneca": slice(82, 114), "h20t": slice(16, 48)}
_SHARED = {"solar": "cases/flights/solar_park_refused/photos", "room": "data/truth/hololens/images"}
_FISHEYE = Camera("fisheye", SMALL.width, SMALL.height, 280.0, 280.0, 239.5, 179.5, (0.0,) * 4)
_POSITION = ("east_m", "north_m", "up_m", "latitude_deg", "longitude_deg", "height_m")
_QUATERNION = ("qw", "qx", "qy", "qz")
# Marks a planted link in the table of overlaps.
_FALSE_MATCHES = 77_777


class _KeptWork(Work):
    """Work on the features of a run."""

    def __init__(self, run: Path, scratch: Path) -> None:
        super().__init__(scratch=scratch)
        self.run = run

    @property
    def cache(self) -> Path:
        return RunFolder(self.run).cache


def _find_photos(name: str) -> Path:
    if name in _SHARED and (shared := shared_folder()):
        return shared / _SHARED[name]
    return CACHE / name / "photos"


def _map_flight(name: str, folder: Path) -> tuple[Any, ...]:
    """The frames, cameras and origin that `ingest` orients. The first call leaves the truth in `folder`/run."""
    photos, kept = folder / "photos", folder / "inputs.pickle"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not kept.exists():
            photos.mkdir(exist_ok=True)
            if name == "fisheye":
                write_damaged(write_survey(folder / "rendered", _FISHEYE)[0], photos, "no_focal_length")
            elif not any(photos.iterdir()):
                for photo in sorted(_find_photos(name).iterdir())[_PHOTOS.get(name, slice(None))]:
                    (photos / photo.name).symlink_to(photo.resolve())
            words = ["run", "--photos", photos, "--out", folder / "run", "--to", "refine", "--from", "ingest"]
            with mock.patch.object(ingest, "orient_tables", wraps=orient_tables) as spy:
                if run_command(words, folder / "log"):
                    raise SystemExit(f"{name} gave no poses; see {folder / 'log'}")
            _, frames, cameras, _, origin, *_ = spy.call_args.args
            kept.write_bytes(pickle.dumps((frames, cameras, origin)))
    return pickle.loads(kept.read_bytes())  # noqa: S301 - our own file


def _turn_yaw(frames: Sequence[Row], _: Sequence[Row]) -> None:
    turn = rotation_from_vector(np.radians([0.0, 0.0, 53.0]))
    for row in frames:
        rotation = turn @ rotation_from_quaternion(np.array([row[column] for column in _QUATERNION]))
        row.update(camera_pose_row(CameraPose(rotation, np.array([row[column] for column in _POSITION[:3]]))))


def _blur_positions(frames: Sequence[Row], _: Sequence[Row]) -> None:
    """Removes the attitudes, and gives the positions a stated noise of 30 m."""
    rng = np.random.default_rng(0)
    for row in frames:
        row.update(dict.fromkeys(_QUATERNION))
        for column in _POSITION[:3]:
            row.update({column: rng.normal(row[column], 30.0), f"sigma_{column}": 30.0, f"own_sigma_{column}": 30.0})


def _remove_poses(frames: Sequence[Row], _: Sequence[Row]) -> None:
    for row in frames:
        row.update(dict.fromkeys((*_POSITION, *_QUATERNION)))


def _walk_positions(frames: Sequence[Row], _: Sequence[Row]) -> None:
    """Removes the attitudes, and adds a walk of 3 m per photo that no sigma states, as that of `caliterra`."""
    walk_m = np.cumsum(np.random.default_rng(0).normal(0.0, 3.0, (len(frames), 3)), axis=0)
    for row, off_m in zip(frames, walk_m, strict=True):
        row.update(dict.fromkeys(_QUATERNION) | {name: row[name] + off_m[k] for k, name in enumerate(_POSITION[:3])})


def _lower_one_photo(frames: Sequence[Row], _: Sequence[Row]) -> None:
    frames[len(frames) // 2]["up_m"] -= 150.0


def _pass_positions_on(frames: Sequence[Row], _: Sequence[Row]) -> None:
    """Gives each photo the position of the third after it."""
    places = [{column: row[column] for column in _POSITION} for row in frames]
    for row, place in zip(frames, places[3:] + places[:3], strict=True):
        row.update(place)


def _scale_focals(factor: float, sigma: float, _: Sequence[Row], cameras: Sequence[Row]) -> None:
    for row in cameras:
        row.update(fx=factor * row["fx"], fy=factor * row["fy"], sigma_focal=max(sigma, row["sigma_focal"]))


# Each changes the rows of `frames` and `cameras`.
_DAMAGES: dict[str, Callable[[Sequence[Row], Sequence[Row]], None]] = {
    "yaw": _turn_yaw,
    "vague": _blur_positions,
    "bare": _remove_poses,
    "walk": _walk_positions,
    "altitude": _lower_one_photo,
    "other": _pass_positions_on,
    "focal": partial(_scale_focals, 1.4, 0.0),
    "doubtful": partial(_scale_focals, 0.55, DOUBTFUL_FOCAL_SIGMA),
}


def _fit_with_false_links(fit: Callable[..., Any], work: Work, log: Any, links: Sequence[Link], *more: Any) -> Any:
    """Copies every twelfth link to an earlier photo, as if two places looked alike."""
    taken = {(link.ref, link.src) for link in links}
    copies = {(link.ref, link.src - 2): link for link in links[::12] if link.src >= 2}
    false = [replace(link, src=at[1], n_matches=_FALSE_MATCHES) for at, link in copies.items() if at not in taken]
    return fit(work, log, [*links, *false], *more)


def _measure_flight(case: str, options: OrientationOptions, folder: Path, *, keep_matches: bool = True) -> Figures:
    name, *more = case.split(",")
    home = folder.parents[1] / "flights" / name
    frames, cameras, origin = _map_flight(name, home)
    rows, lenses = frames.sort_by([("time", "ascending"), ("frame_id", "ascending")]).to_pylist(), cameras.to_pylist()
    for word in more:
        if word[0].isdigit():
            rows = rows[slice(*map(int, word.split("-")))]
        elif word != "false":
            _DAMAGES[word](rows, lenses)
    frames, cameras = pa.Table.from_pylist(rows, frames.schema), pa.Table.from_pylist(lenses, cameras.schema)
    has_pattern = any(row["fixed_pattern"] for row in rows)
    planted = mock.patch.object(model, "fit_model", partial(_fit_with_false_links, model.fit_model))
    with tempfile.TemporaryDirectory(dir=folder) as fresh, planted if "false" in more else nullcontext():
        # Matches depend on the pattern that was removed.
        work = _KeptWork(home / "run", folder if keep_matches and not has_pattern else Path(fresh))
        files = partial(image_files, photo_root=str(home / "photos"), run_images=folder, cache=work.cache)
        if has_pattern:
            plain = pa.Table.from_pylist([row | {"fixed_pattern": None} for row in rows], frames.schema)
            frames = find_fixed_content(work, plain, files(plain), folder, options)[0]
        start = time.process_time()
        try:
            source = PositionSource.TIMED_LOG if "other" in more else PositionSource.TAGS
            found = orient_tables(work, frames, cameras, files(frames), origin, [""] * len(rows), options, source)
        except MissingInformationError:
            return {"refused": 1.0, "photos off by 10 deg": 0.0}
        return {"refused": 0.0, "CPU s": time.process_time() - start, **_compare(found, home / "run")}


def _measure_time(case: str, options: OrientationOptions, folder: Path) -> Figures:
    """The median of three trials, for a rule that saves little."""
    trials = [_measure_flight(case, options, folder, keep_matches=False) for _ in range(3)]
    return {"CPU s": float(np.median([one["CPU s"] for one in trials]))}


def _compare(found: OrientedTables, run: Path) -> Figures:
    """The figures of an orientation. Errors are those of the start poses, unless they name the log."""
    tables, truth = found.tables, camera_poses_from_table(pq.read_table(run / "poses.parquet"))
    logged = measured_poses_from_table(tables["frames"])
    start = camera_poses_from_table(tables["first_poses"]) or logged
    names = [name for name in start if name in truth]
    turns, of_log = (np.array([at[name].rotation @ truth[name].rotation.T for name in names]) for at in (start, logged))
    if "placement" in found.facts:
        turns = turns @ Rotation.from_matrix(turns).mean().as_matrix().T
    scale, off_m = fit_similarity(*({name: at[name].centre for name in names} for at in (start, truth)))
    depths_m = scale * tables["tie_points"]["depth_m"].to_numpy()
    true_m = np.median(pq.read_table(run / "tie_points.parquet")["depth_m"])
    overlaps = tables["overlaps"].to_pydict()
    linked, ends = np.unique([overlaps["frame_id"], overlaps["other_frame_id"]], return_inverse=True)
    true_px = np.median(pq.read_table(run / "refined_cameras.parquet")["fx"])
    lenses = tables["first_cameras"] if tables["first_cameras"].num_rows else tables["cameras"]
    true_models = set(pq.read_table(run / "cameras.parquet")["model"].to_pylist())

    def angles_deg(rotations: Floats) -> Floats:
        return np.degrees(np.linalg.norm(vector_from_rotation(rotations), axis=1))

    def rms_deg(rotations: Floats) -> float:
        return float(np.sqrt(np.mean(angles_deg(rotations) ** 2)))

    return {
        "photos linked": len(linked),
        "links": len(overlaps["frame_id"]),
        "false links": overlaps["n_tie_points"].count(_FALSE_MATCHES),
        "parts": len(set(label_components(ends.reshape(2, -1).T, len(linked)))),
        "shape error %": 100.0 * off_m / true_m,
        "tie points twice too far": np.count_nonzero(depths_m > 2.0 * true_m),
        "maps with a scale 50 % off": float(found.facts.get("origin", True) is not None and not 0.67 < scale < 1.5),
        "photos off by 10 deg": np.count_nonzero(angles_deg(turns) > 10.0),
        "rotation error deg": rms_deg(turns),
        "error between neighbours deg": rms_deg(turns[1:] @ turns[:-1].swapaxes(1, 2)),
        "attitude error of the log deg": rms_deg(of_log),
        "worst position of the log m": max(float(np.linalg.norm(logged[k].centre - truth[k].centre)) for k in names),
        "first focal error %": 100.0 * abs(np.median(lenses["fx"]) / true_px - 1.0),
        "stated focal error %": 100.0 * abs(np.median(tables["cameras"]["fx"]) / true_px - 1.0),
        "wrong lens models": float(set(tables["cameras"]["model"].to_pylist()) != true_models),
    }


def _summarize(rows: Sequence[Figures]) -> Figures:
    """Means of the errors, and sums of the rest. A refused case has no errors."""
    names = dict.fromkeys(name for row in rows for name in row)
    values = {name: [row[name] for row in rows if name in row] for name in names}
    return {name: float(np.mean(some) if "error" in name else np.sum(some)) for name, some in values.items()}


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
    files = sorted(_find_photos(name).iterdir())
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


def _flights(*cases: str, keep_matches: bool = True) -> Trial:
    return Trial(cases, partial(_measure_flight, keep_matches=keep_matches), _summarize)


_UNKNOWN = "not recorded"
_SIZE_AND_TILT = ("photos in the largest part", "tilt error deg")
SUITE = Suite(
    ALL_RULES,
    {
        "deer": _flights("deer"),
        "lewis, chia": _flights("lewis", "chia"),
        "parts of lewis": _flights("lewis,0-24", "lewis,16-40", "lewis,31-55"),
        "24 of seneca": _flights("seneca,8-32"),
        "time of sheffield, h20t": Trial(["sheffield", "h20t"], _measure_time, _summarize),
        "time of chia": _flights("chia", keep_matches=False),
        "time of single strips": _flights("sheffield,0-8", "h20t,0-8", keep_matches=False),
        "nadir flights": _flights("weedon", "brighton", "h20t"),
        "false links": _flights(
            *(f"{name},{some},false" for name in _PHOTOS for some in ("0-16", "16-32")), "weedon,false"
        ),
        "one altitude 150 m off": _flights("h20t,altitude", "weedon,altitude"),
        "yaw 53° off": _flights("h20t,yaw", "sheffield,yaw"),
        "positions of other photos": _flights("h20t,other", "brighton,other", "sheffield,other"),
        "positions 30 m off, no attitudes": _flights("sheffield,0-8,vague", "h20t,0-8,vague", "brighton,0-6,vague"),
        "no poses": _flights(*(f"{name},bare" for name in ("weedon", "seneca", "h20t"))),
        "a walk of 3 m per photo": _flights(*(f"{name},walk" for name in ("weedon", "sheffield", "h20t"))),
        "a room without poses": _flights("room"),
        "a rendered solar park": _flights("solar"),
        "that park without poses": _flights("solar,bare"),
        "focal length 40 % off": _flights("seneca,focal", "sheffield,focal"),
        "doubtful focal length 45 % off": _flights("weedon,doubtful", "brighton,doubtful"),
        "river, generated fisheye": _flights("river", "fisheye"),
        "berlin, kitchen": Trial(["berlin", "kitchen"], _measure_sample, _summarize),
        "lund, tower": Trial(["lund", "tower"], _measure_sample, _summarize),
        "three wide pairs, each alone": Trial(
            ["swindale,0,1", "swindale,118,119", "lund,21,23"], _measure_pair, _summarize
        ),
        "tower": Trial(["tower"], _measure_sample),
        "monstree with a zoom of 1.5": Trial(["monstree,zoom"], _measure_sample),
        "generated videos": Trial([*_VIDEOS], _measure_video, _summarize),
    },
    {
        "fixed_content": Evidence("deer", {"deer": ["photos linked", "links"]}),
        "pattern_stretches": Evidence("deer", {"deer": ["photos linked", "links"]}),
        "plenty_matches": Evidence(_UNKNOWN, {"time of sheffield, h20t": ["CPU s"]}),
        "shared_neighbours": Evidence(_UNKNOWN, {"a rendered solar park": ["shape error %"]}),
        "plausible_pose": Evidence(
            _UNKNOWN,
            {"24 of seneca": ["error between neighbours deg"], "deer": ["photos off by 10 deg", "rotation error deg"]},
        ),
        "second_look": Evidence(_UNKNOWN, {"three wide pairs, each alone": ["oriented"]}),
        "second_pass": Evidence("lund, tower, halt", {"lund, tower": _SIZE_AND_TILT}),
        "idle_rounds": Evidence("chia, swindale, three samples", {"time of chia": ["CPU s", "photos linked"]}),
        "resection_points": Evidence("no data: as many as a link needs", {"tower": _SIZE_AND_TILT}),
        "vertical_edges": Evidence("berlin, lund, kitchen", {"berlin, kitchen": ["tilt error deg"]}),
        "zoom_factor": Evidence("copies of three samples", {"monstree with a zoom of 1.5": ["zoom found"]}),
        "confirming_miss_deg": Evidence(_UNKNOWN, {"time of single strips": ["CPU s"]}),
        "similar_rounds": Evidence("eight flights without poses", {"no poses": ["photos linked", "shape error %"]}),
        "twin_cost": Evidence("hololens", {"a room without poses": ["shape error %"]}),
        "behind_plane": Evidence("the solar park", {"a rendered solar park": ["tie points twice too far"]}),
        "full_vote_matches": Evidence("the solar park", {"a rendered solar park": ["shape error %"]}),
        "weak_share": Evidence(
            "the solar park",
            {"a rendered solar park": ["tie points twice too far"], "that park without poses": ["shape error %"]},
        ),
        "loose_share": Evidence("caliterra", {"a walk of 3 m per photo": ["shape error %", "rotation error deg"]}),
        "false_link_sigmas": Evidence(
            _UNKNOWN, {"false links": ["rotation error deg", "error between neighbours deg"]}
        ),
        "link_error_px": Evidence(_UNKNOWN, {"false links": ["false links"]}),
        "misled_share": Evidence(
            _UNKNOWN,
            {
                "parts of lewis": ["shape error %", "rotation error deg"],
                "lewis, chia": ["error between neighbours deg", "rotation error deg"],
            },
        ),
        "other_flight_share": Evidence(_UNKNOWN, {"positions of other photos": ["refused", "photos off by 10 deg"]}),
        "largest_scale_sigma": Evidence(
            "no data: three sigmas from no scale", {"positions 30 m off, no attitudes": ["maps with a scale 50 % off"]}
        ),
        "hold_focal_length": Evidence("checked on subsets of nine flights", {"nadir flights": ["first focal error %"]}),
        "wrong_angle_deg": Evidence(_UNKNOWN, {"yaw 53° off": ["attitude error of the log deg"]}),
        "wrong_position_share": Evidence(_UNKNOWN, {"one altitude 150 m off": ["worst position of the log m"]}),
        "wrong_focal_factor": Evidence(_UNKNOWN, {"focal length 40 % off": ["stated focal error %"]}),
        "doubtful_focal_factor": Evidence(_UNKNOWN, {"doubtful focal length 45 % off": ["stated focal error %"]}),
        "other_model_k1": Evidence(
            "no data: midway between the models",
            {"river, generated fisheye": ["wrong lens models", "rotation error deg"]},
        ),
        "wrong_video_share": Evidence(_UNKNOWN, {"generated videos": ["wrong"]}),
        "doubtful_video_share": Evidence(_UNKNOWN, {"generated videos": ["wrong without a warning"]}),
        "rival_timings": Evidence(_UNKNOWN, {"generated videos": ["wrong"]}),
        "video_speed_doublings": Evidence(_UNKNOWN, {"generated videos": ["wrong"]}),
    },
)
