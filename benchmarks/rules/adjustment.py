"""The rules of the adjustment, on the cases of `hidden_truth`. Only `refine` and the stages after it run again."""

from __future__ import annotations

import shutil
import time
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pandas as pd
from filelock import FileLock
from scipy.spatial.transform import Rotation

from benchmarks.flights.flight_data import CACHE, PROJECT, write_camera
from benchmarks.flights.hidden_truth import PLAN, Case, judge, list_arguments, list_cases, list_photos, write_photos
from benchmarks.flights.log_damages import DAMAGES
from benchmarks.flights.one_strip import score_strip
from benchmarks.flights.wheat_targets import PARTS, measure_part
from benchmarks.rules.suite import Evidence, Figures, Suite, Trial, run_command
from benchmarks.simulated.gnss_draws import measure_draws
from benchmarks.support.map_scores import stage_facts
from epitransfer.pipeline.refine.flight.options import DEFAULT_OPTIONS, AdjustmentOptions
from tests.support.scenes import free_flights
from tests.support.scenes import refinement_scenes as scenes

_COLUMNS = ["error m", "worst m", "shift m", "shift / sigma", "turn deg", "focal %", "ratio", "converged", "CPU s"]
_DAMAGED_PHOTOS = 24
_WRONG_PAIR = 9  # in the middle of the flight
_WRONG_FOCAL = 1.08


def _refine(case: Case, folder: Path, options: AdjustmentOptions, *more: str | Path) -> tuple[int, float]:
    """The exit code, and the CPU time from `refine` on."""
    words = [*list_arguments(case, folder), *more]
    if not (folder / "run").exists():
        write_photos(case, folder / "photos")
        run_command([*words, "--to", "match"], folder / "log")
    start = time.process_time()
    code = run_command([*words, "--from", "refine"], folder / "log", refine=options)
    return code, time.process_time() - start


def _map_truth(flight: str, root: Path) -> Path:
    """The run of a whole flight with all rules; it is made once."""
    folder = root / f"{flight}-truth"
    with FileLock(root / f"{flight}.lock"):
        if not (folder / "run" / "points").is_dir():
            _refine(Case(flight, "truth", list_photos(flight)), folder, DEFAULT_OPTIONS)
    return folder / "run"


def _find_case(name: str, root: Path) -> tuple[Case, Path] | None:
    """A case such as "chia-3" or "chia-compass", and its truth; None if its photos are missing or repeat a case."""
    flight = name.partition("-")[0]
    if not list_photos(flight):
        return None
    truth = _map_truth(flight, root)
    if (damage := name.partition("-")[2]) in DAMAGES:
        return Case(flight, damage, list_photos(flight)[:_DAMAGED_PHOTOS], [damage]), truth
    return next(((case, truth) for case in list_cases(flight, truth) if f"{case.name}-".startswith(f"{name}-")), None)


def _judge(run: Path, truth: Path) -> Figures:
    """As `judge`, with the median turn of the poses, and the sigma of the whole map's height."""
    own, true = (pd.read_parquet(folder / "poses.parquet").set_index("frame_id") for folder in (run, truth))
    names = own.index.intersection(true.index)
    own, true = (
        Rotation.from_quat(poses.loc[names, ["qx", "qy", "qz", "qw"]].to_numpy(copy=True)) for poses in (own, true)
    )
    turn_deg = np.degrees(np.median((own * true.inv()).magnitude()))
    shared_m = stage_facts(run, "fuse")["accuracy"]["shared_m"]
    cells = judge(run, truth)
    return cells | {"turn deg": turn_deg, "shift / sigma": cells.get("shift m", np.nan) / shared_m}


def _measure(name: str, options: AdjustmentOptions, folder: Path) -> Figures:
    # Trials share their runs.
    root = folder.parents[1]
    if not (found := _find_case(name, root)):
        return {}
    case, truth = found
    code, cpu_s = _refine(case, root / case.name, options)
    return {"CPU s": cpu_s} | ({} if code else _judge(root / case.name / "run", truth))


def _measure_wrong_lens(name: str, options: AdjustmentOptions, folder: Path) -> Figures:
    """With a calibration file whose focal length is too long."""
    case, truth = _find_case(name, folder.parents[1])
    lens = pd.read_parquet(truth / "refined_cameras.parquet").iloc[0]
    matrix = [_WRONG_FOCAL * lens.fx, 0.0, lens.cx, 0.0, _WRONG_FOCAL * lens.fy, lens.cy, 0.0, 0.0, 1.0]
    write_camera(folder, int(lens.width), int(lens.height), [*map(float, matrix)], lens.distortion.tolist())
    code, cpu_s = _refine(case, folder, options, "--camera", folder / "camera.yaml")
    return {"CPU s": cpu_s} | ({} if code else _judge(folder / "run", truth))


def _measure_survey(noise_m: str, options: AdjustmentOptions, folder: Path) -> Figures:
    """`swindale` with control points that have more noise than they state. The checkpoints stay right."""
    lines = (CACHE / "swindale" / "gcp_list.txt").read_text(encoding="utf-8").splitlines()
    rng, off_m = np.random.default_rng(0), {}
    for row, words in enumerate(map(str.split, lines[2:]), 2):
        if not words[6].startswith("CHK-"):
            place_m = np.array(words[:3], float) + off_m.setdefault(words[6], rng.normal(0.0, float(noise_m), 3))
            lines[row] = " ".join([*map(str, place_m), *words[3:]])
    (folder / "gcp_list.txt").write_text("\n".join(lines), encoding="utf-8")
    if not (run := folder / "run").exists():
        shutil.copytree(_map_truth("swindale", folder.parents[1]), run)
    words = [
        "run",
        "--out",
        run,
        "--from",
        "refine",
        "--to",
        "refine",
        "--set",
        f"refine.control_points={folder / 'gcp_list.txt'}",
    ]
    run_command(words, folder / "log", refine=options)
    points = stage_facts(run, "refine")["checkpoints"]["points"]
    sigmas = np.array([np.divide(point["error_m"], point["sigma_m"]) for point in points])
    return {"error / sigma": np.sqrt(np.mean(sigmas**2))}


def _measure_flight(flight: str, options: AdjustmentOptions, folder: Path) -> Figures:
    """A whole flight. It has no truth, but its residuals show what the model cannot follow."""
    _refine(Case(flight, "whole", list_photos(flight)), folder, options)
    refine, fuse = (stage_facts(folder / "run", stage) for stage in ("refine", "fuse"))
    return {"residual px": refine["median_epipolar_residual_after_px"], "stated m": fuse["accuracy"]["within_m"]}


def _measure_strip(_: str, options: AdjustmentOptions, folder: Path) -> Figures:
    """`aos` against its terrain model."""
    words = ["run", PROJECT / "workflows" / "public" / "aos.toml", "--out", folder / "run", "--to", "fuse"]
    run_command([*words, *(["--from", "refine"] * (folder / "run").exists())], folder / "log", refine=options)
    return {name: float(score_strip(folder / "run")[name]) for name in ("error m", "roll deg")}


def _measure_wrong_pair(seed: str, options: AdjustmentOptions, _: Path) -> Figures:
    """The matches of one pair are those of a camera 0.4 m higher. Unless it is set aside, it gives wrong depths."""
    rng, truth = np.random.default_rng(int(seed)), scenes.straight(8, "sideways")
    pairs = scenes.chained(list(truth), 3)
    log = scenes.log_of(scenes.logged(truth, scenes.Errors.drawn(rng, len(truth))), pairs)
    matches, wrong = scenes.matches_by_pair(truth, pairs, rng, 200), pairs[_WRONG_PAIR]
    moved = truth | {wrong.src: truth[wrong.src].perturb(0.4 * np.eye(6)[5])}
    matches[_WRONG_PAIR] = scenes.matches_of(moved, wrong, rng, scenes.seen_points(truth[wrong.ref], rng, 200))
    return {"share set aside": wrong.pair_id in scenes.refined_flight(log, matches, options).wrong_pairs}


def _measure_tilt(path: str, options: AdjustmentOptions, _: Path) -> Figures:
    adjust = free_flights.tilt_of_small_circle if path == "circle" else free_flights.tilt_of_one_line
    return dict(zip(("tilt deg", "stated deg"), adjust(options), strict=True))


def _measure_drift(_case: str, options: AdjustmentOptions, _: Path) -> Figures:
    return {"scale drift %": 100.0 * free_flights.drift_of_free_walk(options)}


def _measure_wrong_photo(_case: str, options: AdjustmentOptions, _: Path) -> Figures:
    return {"pairs set aside": len(free_flights.adjust_mismatched_photo(options).wrong_pairs)}


def _measure_receiver(receiver: str, options: AdjustmentOptions, folder: Path) -> Figures:
    """Ten draws of the positions of rendered photos."""
    return measure_draws("two legs", receiver, 10, folder.parents[1] / "two-legs", options)


def _summarize(figures: Sequence[Figures]) -> Figures:
    """Errors differ a hundredfold between the cases, so their mean is the geometric one."""
    rows = pd.DataFrame([row for row in figures if row], columns=_COLUMNS)
    return {
        "error m": np.exp(np.log(rows["error m"]).mean()),
        "worst places m": np.exp(np.log(rows["worst m"]).mean()),
        "shift m": rows["shift m"].abs().mean(),
        "shift / sigma": np.sqrt((rows["shift / sigma"] ** 2).mean()),
        "turn deg": rows["turn deg"].mean(),
        "focal length %": np.sqrt((rows["focal %"] ** 2).mean()),
        "error / stated": np.exp(np.log(rows["ratio"]).mean()),
        "largest error / stated": rows["ratio"].max(),
        "cases over twice": (rows["ratio"] > 2.0).sum(),
        "not converged": rows["converged"].eq(False).sum(),
        "CPU s": rows["CPU s"].sum(),
    }


def _choose(*flights: str, damage: str | None = None) -> Trial:
    """The cases with odd numbers, or all with one damage."""
    names = [
        f"{flight}-{k}"
        for flight in flights or PLAN
        for k, damages in enumerate([""] * PLAN[flight][0] + [*PLAN[flight][1]])
        if (damage in damages if damage else k % 2)
    ]
    return Trial(names, _measure, _summarize)


# Rules were deleted by the cases with even numbers. The table quotes the others.
_HALF = "half of the cases"
_ALL = "all cases of `bench-truth`"
_OTHER_HALF = "the other half of the cases"
_ERROR, _SCALE = ("error m", "cases over twice"), ("scale / plain", "depth %")
_TRIALS = {
    _HALF: _choose(),
    "`seneca`, `lewis`": _choose("seneca", "lewis"),
    "both halves of `swindale`": Trial([f"swindale-{k}" for k in range(PLAN["swindale"][0])], _measure, _summarize),
    "`h20t`": _choose("h20t"),
    "`chia`": _choose("chia"),
    "a generated pair that only fits itself": Trial(["0", "1", "2", "3"], _measure_wrong_pair),
    "a gimbal's pitch off with the heading": _choose(damage="heading"),
    "a generated photo whose six pairs disagree": Trial(["0"], _measure_wrong_photo),
    "a generated circle with sloping heights": Trial(["circle"], _measure_tilt),
    "a generated line with wiggles": Trial(["line"], _measure_tilt),
    "a generated line without positions": Trial(["0"], _measure_drift),
    "two drones": _choose(damage="drones"),
    "one strip with a drifting barometer": Trial(["h20t-barometer"], _measure, _summarize),
    "a drifting compass": Trial(["h20t-compass", "chia-compass"], _measure, _summarize),
    "heights with a noise of 1 m": Trial(["h20t-gusts", "weedon-gusts"], _measure, _summarize),
    "`swindale` without control": Trial(["swindale-no-control"], _measure, _summarize),
    "a receiver that walks": Trial(["walks"], _measure_receiver),
    "a receiver that jumps": Trial(["jumps"], _measure_receiver),
    "a receiver that is only noisy": Trial(["only noisy"], _measure_receiver),
    "wrong poses": Trial(["h20t-outliers", "chia-outliers"], _measure, _summarize),
    "a focal length 8 % off": Trial(["swindale-5"], _measure_wrong_lens, _summarize),
    "`aos`": Trial(["aos"], _measure_strip),
    "`wheat` in three parts": Trial([*PARTS][1:], measure_part),
    "all of `river`": Trial(["river"], _measure_flight),
    "control points 15 cm off": Trial(["0.15"], _measure_survey),
}
SUITE = Suite(
    DEFAULT_OPTIONS,
    _TRIALS,
    {
        "tilt_drift_deg": Evidence("five gimbals", {_HALF: _ERROR}),
        "horizon_deg": Evidence("five gimbals", {"a gimbal's pitch off with the heading": _ERROR}),
        "tilt_per_noise": Evidence(_ALL, {"`seneca`, `lewis`": _ERROR}),
        "yaw_drift": Evidence("no limit", {"a drifting compass": ["turn deg", "error m"]}),
        "barometer_scale": Evidence("the standard atmosphere", {"`chia`": ["shift m", "shift / sigma"]}),
        "least_climb_m": Evidence("not recorded", {"heights with a noise of 1 m": ["shift m"]}),
        "sortie_errors": Evidence("damaged copies of three flights", {"two drones": _ERROR}),
        "height_holds_s": Evidence("the whole flights of `bench-truth`", {"`swindale` without control": ["error m"]}),
        "jump_degrees": Evidence("rendered photos", {"a receiver that jumps": _SCALE}),
        "chance_squares": Evidence("rendered photos", {"a receiver that is only noisy": _SCALE}),
        "open_tilt_deg": Evidence("the sigma of a gimbal", {"`aos`": ["error m", "roll deg"]}),
        "open_boresight_share": Evidence("one rendered line", {"a generated line with wiggles": ["tilt deg"]}),
        "initial_plan_slack": Evidence("five real sets", {"a generated line without positions": ["scale drift %"]}),
        "scale_drift_sigmas": Evidence("the replay", {"a generated line without positions": ["scale drift %"]}),
        "level_images": Evidence("a hover of AU-AIR", {"a generated circle with sloping heights": ["tilt deg"]}),
        "lost_photo_share": Evidence("no data", {"a generated photo whose six pairs disagree": ["pairs set aside"]}),
        "shutter_turn_share": Evidence("not recorded", {"all of `river`": ["residual px", "stated m"]}),
        "residual_distortion": Evidence("not recorded", {_HALF: _ERROR}),
        "open_focal_share": Evidence(_ALL, {_HALF: ["focal length %", "error m"]}),
        "wrong_lens_sigmas": Evidence("not recorded", {"a focal length 8 % off": ["focal length %"]}),
        "first_noise_share": Evidence("not recorded", {"both halves of `swindale`": ["error m", "turn deg"]}),
        "log_noise": Evidence("no limit", {_HALF: _ERROR}),
        "jitter_steps": Evidence(_ALL, {"`swindale` without control": ["error m"]}),
        "least_noise_share": Evidence("`wheat`", {"`wheat` in three parts": ["error m", "error / stated"]}),
        "least_inflation": Evidence(_OTHER_HALF, {"`h20t`": ["error m", "not converged", "CPU s"]}),
        "most_inflation": Evidence(_OTHER_HALF, {"`swindale` without control": ["error m"]}),
        "wrong_pose_sigmas": Evidence("not recorded", {"wrong poses": ["error m", "worst places m", "turn deg"]}),
        "wrong_pair_sigmas": Evidence("not recorded", {"a generated pair that only fits itself": ["share set aside"]}),
        "usual_drift": Evidence("no limit", {"a receiver that walks": ["within two sigma %"]}),
        "other_height_drift_m": Evidence(_ALL, {"one strip with a drifting barometer": ["error / stated"]}),
        "other_match_weight": Evidence(_ALL, {"`chia`": ["largest error / stated", "cases over twice"]}),
        "control_check": Evidence("no limit", {"control points 15 cm off": ["error / sigma"]}),
    },
)
