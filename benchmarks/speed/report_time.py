"""CPU time of the report as the last stage of a run, beside decoding each photo once.

    python -m benchmarks.speed.report_time RUN [--picture MAP.png]

It leaves the report of the run as it is. Its imports count; those of the earlier stages and the previews do not.
"""

from __future__ import annotations

import argparse
import importlib
import json
import tempfile
import time
from pathlib import Path

import cv2
import numpy as np

from pipeline.engine.executors import SerialExecutor, keep_freed_memory, limit_threads
from pipeline.engine.progress import ProgressReporter
from pipeline.engine.run_folder import RunFolder
from pipeline.engine.stage import Context
from pipeline.images.cache import read_preview
from pipeline.images.image_files import image_files
from pipeline.images.reading import read_colour
from stages.runs.loading import load_flight
from stages.runs.registry import STAGES
from stages.runs.workflow import stored_configuration


def main() -> None:
    """Prints one JSON object."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("run", type=Path)
    parser.add_argument("--picture", help="file for the orthophoto of the map")
    options = parser.parse_args()
    limit_threads()
    keep_freed_memory()
    cv2.setNumThreads(1)
    for name in ("ingest", "pair", "match", "refine", "depth", "fuse"):
        importlib.import_module(f"stages.{name}")
    folder, stage = RunFolder(options.run), STAGES["report"]
    with tempfile.TemporaryDirectory() as work:
        context = Context(stage, folder, stored_configuration(folder), SerialExecutor(), ProgressReporter(), Path(work))
        context.output_path("report").mkdir()
        camera = next(iter(load_flight(context, "refined_cameras").cameras.values()))
        camera.project(camera.rays(np.zeros((1, 2))))
        root = context.records()["ingest"]["facts"]["photo_root"]
        images = list(image_files(context.read("frames"), root, folder.output_path("images"), folder.cache).values())
        for image in images:
            read_preview(image, folder.cache)
        start = time.process_time()
        stage.run(stage.config(), context)
        report_s = time.process_time() - start
        if options.picture and (picture := Path(work, "report/map/orthophoto.tif")).exists():
            cv2.imwrite(options.picture, cv2.imread(str(picture)))
    start = time.process_time()
    decoded = sum(1 for _ in map(read_colour, images[:5]))
    decoding_s = (time.process_time() - start) * len(images) / decoded
    print(json.dumps({"photos": len(images), "report_s": round(report_s, 2), "decoding_s": round(decoding_s, 1)}))


if __name__ == "__main__":
    main()
