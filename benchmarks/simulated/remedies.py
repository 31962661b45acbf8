"""Follows the remedy of each reason of the verdict on a rendered flight, and prints the verdict before and after.

usage: python -m benchmarks.simulated.remedies OUT [REASON ...]

Exits with 1 if a reason does not appear, or stays after its remedy.
"""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import pandas as pd
from PIL import Image

from benchmarks.flights.without_positions import write_bare_copy
from epitransfer.pipeline.example.site import UNDULATION_M
from epitransfer.pipeline.quality.findings import Doubt
from tests.support.files.lidar_files import write_tile
from tests.support.flights import SMALL, change_manifest, epitransfer
from tests.support.scenes.survey_photos import write_survey
from tests.support.truth.careless_cases import change_photos
from tests.support.truth.spoiled_control import draw_points, read_returns, write_list, write_matched_flight

_Settings = dict[str, Any]


def _list_cases(flight: Path, out: Path) -> dict[Doubt, tuple[_Settings, _Settings]]:
    """By reason: the settings that cause it, and the changes that its remedy asks for."""
    rng, returns, up = np.random.default_rng(0), read_returns(flight)[::3], np.array([0.0, 0.0, 1.0])
    (xyz, marks), photos = draw_points(flight, rng, 8), sorted((flight / "photos").iterdir())

    def control(name: str, places: Any, crs: str = "+5703", checked: str = "") -> _Settings:
        file = write_list(out / f"{name}.txt", places, marks[: len(places)])
        text = file.read_text().replace("+5703", crs)
        file.write_text(text.replace(f" {checked}\n", f" CHK-{checked}\n") if checked else text)
        return {"refine.control_points": file}

    def lengths(name: str, factors: Iterable[float]) -> _Settings:
        rows = [f"p{i} {photo}.JPG {u:.2f} {v:.2f}" for i, some in enumerate(marks) for u, v, photo in some]
        rows += [f"p{i} p{i + 1} {k * np.linalg.norm(xyz[i] - xyz[i + 1]):.3f} 0.03" for i, k in enumerate(factors)]
        (out / f"{name}.txt").write_text("\n".join(rows))
        return {"refine.distances": out / f"{name}.txt"}

    def some_photos(name: str, files: Iterable[Path]) -> _Settings:
        (out / name).mkdir()
        for file in files:
            shutil.copy(file, out / name)
        return {"ingest.photos": out / name}

    def tile(name: str, places: Any, crs: str = "EPSG:32617+5703") -> Path:
        return write_tile(out / f"{name}.laz", places, crs)

    bare = {"ingest.photos": write_bare_copy(flight, out / "bare") / "photos", "ingest.height_datum": None}
    poses = pd.read_csv(flight / "truth" / "poses.csv")
    noisy = poses[["latitude_deg", "longitude_deg", "height_m"]] + rng.normal(0.0, (6e-5, 6e-5, 6.0), (len(poses), 3))
    noisy.set_axis(poses.frame_id + ".JPG").to_csv(
        out / "noisy.csv", header=["latitude", "longitude", "ellipsoidal_m"], index_label="image"
    )
    grey = change_photos(flight / "photos", out / "grey", prefix="x", picture=lambda one: Image.new("RGB", one.size))
    survey = sorted(write_survey(out / "survey", frames=16)[0].iterdir())
    whole, line = {"ingest.photos": out / "survey"}, some_photos("line", survey[:8])
    unlevelled = change_photos(out / "line", out / "unlevelled", packet=lambda _: "")

    def wobble(photo: Image.Image) -> Image.Image:
        rows, columns = np.indices((SMALL.height, SMALL.width), np.float32)
        down, right = (6.0 * np.sin(at / 40.0 + rng.uniform(0.0, 7.0)) for at in (columns, rows))
        return Image.fromarray(cv2.remap(np.asarray(photo), columns + right, rows + down, cv2.INTER_LINEAR))

    wobbly = {"ingest.photos": change_photos(flight / "photos", out / "wobbly", picture=wobble)}
    is_changed = np.sin(returns[:, 0] / 4.0) > 0.3
    one_off, right = xyz + np.outer(np.arange(8) == 2, 3.0 * up), control("right", xyz)
    return {
        Doubt.LARGE_RESIDUAL: (wobbly, {"ingest.photos": flight / "photos"}),
        Doubt.NOT_REFINED: ({"refine.mode": "none"}, {"refine.mode": "flight"}),
        Doubt.CONTROL_POINTS: (
            control("rough", xyz + rng.normal(0.0, 0.5, xyz.shape)),
            {"refine.control_sigma_m": 0.5},
        ),
        Doubt.FEW_CONTROL_POINTS: (bare | control("three", xyz[:3]), right),
        Doubt.LENGTHS: (lengths("typo", (1.0, 1.1, 1.0)), lengths("lengths", (1.0, 1.0, 1.0))),
        Doubt.CONTROL_SHIFT: (
            control("ellipsoidal", xyz + UNDULATION_M * up, "") | {"refine.control_height_datum": "navd88"},
            {"refine.control_height_datum": "ellipsoidal"},
        ),
        Doubt.REFERENCE_SHIFT: (
            {
                "refine.reference": tile("ellipsoidal", returns + UNDULATION_M * up, "EPSG:32617"),
                "refine.reference_height_datum": "navd88",
            },
            {"refine.reference_height_datum": "ellipsoidal"},
        ),
        Doubt.REFERENCE: (
            {"refine.reference": tile("changed", returns + np.outer(is_changed, up))},
            {"refine.reference": tile("cut", returns[~is_changed])},
        ),
        Doubt.CHECKPOINTS: (control("check_typo", one_off, checked="p2"), control("check", xyz, checked="p2")),
        Doubt.NO_UNIT: (bare, lengths("lengths", (1.0, 1.0, 1.0))),
        Doubt.NOISY_POSITIONS: (bare | {"ingest.logs": out / "noisy.csv"}, right),
        Doubt.ASSUMED_VERTICAL: (bare, right),
        Doubt.FEW_PHOTOS_MAPPED: (
            some_photos("with_grey", [*photos, *sorted(grey.iterdir())[:8]]),
            {"ingest.photos": flight / "photos"},
        ),
        Doubt.SEPARATE_PARTS: (some_photos("ends", [*survey[:2], *survey[6:10], *survey[14:]]), whole),
        Doubt.EARLIER_VERSION: ({}, {}),
        Doubt.ONE_STRIP: (line, whole),
        Doubt.SMALL_FLIGHT: (some_photos("few", survey[4:12]), whole),
        Doubt.LARGE_ERROR: ({"ingest.photos": unlevelled}, whole),
        Doubt.MISPLACED: (
            {"score.lidar": tile("aside", returns + np.array([8.0, 0.0, 0.0]))},
            {"score.lidar": tile("true", returns)},
        ),
        Doubt.OTHER_HEIGHTS: (
            {"score.lidar": (low := tile("low", returns - 170.0 * up))},
            {"refine.reference": low},
        ),
        Doubt.UNREGISTERED: (
            {"score.lidar": tile("rough", returns + np.outer(np.sin(returns[:, 0] / 4.0), up))},
            {"score.lidar_sigma_m": 1.0},
        ),
        Doubt.LITTLE_SCORED: (
            {"score.lidar": tile("true", returns), "score.max_range_m": 45},
            {"score.max_range_m": "auto"},
        ),
        Doubt.SIGMAS: (
            {"score.lidar": tile("high", returns + 3.0 * up)},
            {"score.lidar": tile("true", returns)},
        ),
    }


def _judge(run: Path, settings: _Settings | None) -> tuple[str, set[str]]:
    """The verdict and the kinds of its reasons, after a run with these settings, if any."""
    if settings is not None:
        words = [f"--set={key}={value}" for key, value in settings.items() if value is not None]
        words = [word.replace("--set=ingest.photos", "--photos") for word in words]
        last = "score" if "score.lidar" in settings else "fuse"
        if (done := epitransfer("run", "--out", run, "--to", last, "--no-strict", "--jobs", "1", *words)).returncode:
            return done.stderr[done.stderr.find("error[") :].partition("\n")[0], set()
    status = json.loads(epitransfer("status", run, "--json").stdout)
    return status["verdict"], {reason.partition(":")[0] for reason in status["verdict_reasons"]}


def _as_earlier_version(manifest: dict[str, Any]) -> None:
    del manifest["stages"]["depth"]["facts"]["beside_share"]
    manifest["stages"]["depth"]["key"] = "0" * 64


def main(out: Path, wanted: list[str]) -> int:
    """Prints one row per reason; returns how many failed."""
    if not (flight := out / "flight").exists():
        write_matched_flight(flight)
    shutil.rmtree(folder := out / "cases", ignore_errors=True)
    folder.mkdir()
    usual = {"ingest.photos": flight / "photos", "ingest.height_datum": "navd88", "ingest.geoid": UNDULATION_M}
    failed, usual["match.spacing_px"] = 0, 16
    for doubt, (cause, remedy) in _list_cases(flight, folder).items():
        if wanted and doubt not in wanted:
            continue
        run = folder / doubt.name
        before = _judge(run, usual | cause)
        if doubt is Doubt.EARLIER_VERSION:
            change_manifest(run, _as_earlier_version)
            before = _judge(run, None)
        after = _judge(run, usual | cause | remedy)
        failed += (is_failed := doubt not in before[1] or doubt in after[1] or after[0].startswith("error"))
        told = (f"{verdict} ({', '.join(sorted(reasons))})" for verdict, reasons in (before, after))
        print(f"{'FAILED ' * is_failed}{doubt}: {' -> '.join(told)}", flush=True)
    return failed


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    sys.exit(min(main(Path(sys.argv[1]).resolve(), sys.argv[2:]), 1))
