"""How many generated targets `epitransfer marks` finds, and how many of its certain marks are wrong.

usage: python -m benchmarks.simulated.generated_targets [KIND... | none | page]

Each flight has 12 points: 10 with targets of one kind and size, and 2 whose targets are missing. Decoys lie around
them. The last rows are flights without any target, in which every mark is wrong.
"""

from __future__ import annotations

import sys
import tempfile
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np

from epitransfer.pipeline.core.files.digests import digest_bytes
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.workers.executors import limit_threads
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.marking.survey_marks import mark_survey
from epitransfer.pipeline.products.report.marks_page import render_marks_page
from tests.support.scenes.target_scenes import KINDS, write_target_scene

_SIZES_PX, _BLUR_PX = (8, 12, 20, 35, 60), 3.0
_TARGETS, _MISSING, _EMPTY_FLIGHTS = 10, 2, 3
_WRONG_PX = 3.0


def measure(kind: str | None, size_px: float, seed: int) -> str:
    """The row of one flight."""
    targets = [(None, size_px)] * _MISSING + [(kind, size_px)] * _TARGETS
    with tempfile.TemporaryDirectory() as folder:
        scene = write_target_scene(Path(folder), targets, seed, blur_px=_BLUR_PX)
        marked = mark_survey(scene.survey, scene.site, Work())
    errors = list(scene.errors_px(marked).values())
    there = [some for some, (has, _) in zip(errors, targets, strict=True) if has]
    right = [error for some in there for error in some if error < _WRONG_PX]
    points = sum(bool(some) and max(some) < _WRONG_PX for some in there)
    places = [place for place, (has, _) in zip(scene.places_m, targets, strict=True) if has]
    shown = sum(bool(photo.camera.contains(photo.project(place))) for photo in scene.true_photos for place in places)
    rms = f"{np.sqrt(np.mean(np.square(right))):.2f} px" if right else ""
    wrong = sum(map(len, errors)) - len(right)
    return f"| {kind or 'none'} | {size_px} px | {points} of {len(there)} | {len(right)} of {shown} | {wrong} | {rms} |"


def measure_page() -> str:
    """The size of the page at its worst: 30 points without targets in 1,000 photos of pure noise."""
    with tempfile.TemporaryDirectory() as folder:
        scene, rng = write_target_scene(Path(folder), [(None, 20)] * 30, 0), np.random.default_rng(0)
        path, photos = Path(folder, "noise.jpg"), scene.site.photos
        cv2.imwrite(str(path), rng.integers(0, 256, (photos[0].camera.height, photos[0].camera.width, 3), np.uint8))
        noise = ImageFile(str(path), digest_bytes(path.read_bytes()))
        many = [replace(photos[k % len(photos)], frame_id=str(k), image=noise) for k in range(1000)]
        marked = mark_survey(scene.survey, replace(scene.site, photos=many), Work())
    page = render_marks_page(marked, {photo.frame_id: photo.frame_id for photo in many}, Path("run"))
    crops = sum(len(point.views) for point in marked.points)
    return f"\n30 points, 1,000 photos: {crops} crops, {len(page.encode()) / 1e6:.1f} MB"


def main(kinds: list[str]) -> None:
    """Prints one row per flight."""
    limit_threads()
    print("| kind | size | points found | marks found | wrong marks | RMS error |\n|---|---|---|---|---|---|")
    flights = [(kind, size_px) for kind in KINDS for size_px in _SIZES_PX] + [(None, 20)] * _EMPTY_FLIGHTS
    for seed, (kind, size_px) in enumerate(flights):
        if not kinds or (kind or "none") in kinds:
            print(measure(kind, size_px, seed), flush=True)
    if not kinds or "page" in kinds:
        print(measure_page())


if __name__ == "__main__":
    main(sys.argv[1:])
