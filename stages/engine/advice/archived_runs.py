"""What users need to know about a run whose sources have moved, or that an earlier version wrote."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import InputError, UsageError, quote
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.inputs.readers.files import is_url
from epitransfer.stages.engine.advice.run_traits import RunTraits
from epitransfer.stages.engine.advice.wrong_results import WRONG_HEIGHTS
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.run_folder import RunFolder


def describe_earlier_points(records: Mapping[str, Mapping[str, Any]]) -> list[str]:
    """How the points of an earlier version differ from today's, if they do."""
    if "fuse" not in records:
        return []
    found, fused = [], records["fuse"]
    if WRONG_HEIGHTS.concerns(RunTraits(records)):
        found.append(
            "the version that made these points gave heights in this CRS tens of metres off; run the flight again"
        )
    if records.get("ingest", {}).get("outputs", {}).get("cameras", {}).get("table_version") == 1:
        found.append("the predicted errors of this run from an earlier version do not include those of the lens")
    if fused["outputs"].get("points", {}).get("table_version") == 2:
        found.append("in this run, sigma_local_m is the scatter of neighbouring points, and quality counts only pairs")
    return found


def check_sources(folder: RunFolder, configuration: Configuration, stage: str) -> None:
    """Stops if local sources of a product, or of a stage that has results, are gone. Results and settings then stay."""
    if stage not in PRODUCTS and folder.stage_record(stage) is None:
        return
    config = configuration.sections[stage]
    for key, name in config.find_missing_sources().items():
        setting = f"{stage}.{key}"
        if stage in PRODUCTS:
            # An export may need the product, and takes no settings.
            command = f"epitransfer {stage} {quote(folder.root)} --set {setting}"
            expected = f"the files of {setting}, to make the {stage}"
            hint = f"if they were moved: {command}=PATH; to do without them: {command}=none"
        else:
            moved = _find_moved(folder, name) if key == "photos" and name == config.photos else None
            needs = "status, volume, report and export need none, but an orthophoto needs the photos"
            expected = f"the files of {setting}" + (f"; {needs}" if stage != "report" else "")
            hint = f"if they were moved, add: --set {setting}={quote(moved or 'PATH')}"
        raise InputError(
            "E-FILE-01", "an input file or folder does not exist, or is empty; the run was not changed",
            where=name, expected=expected, hint=hint,
        )  # fmt: skip


def check_photos(folder: RunFolder) -> None:
    """Stops if the folder in which ingest found the photos is gone."""
    record = folder.stage_record("ingest") or {}
    root = folder.facts.ingest.photo_root
    if root and record["config"]["photos"]["value"] and not is_url(root) and not Path(root).is_dir():
        moved = quote(_find_moved(folder, root) or "PATH")
        raise InputError(
            "E-IMAGE-01", "the photos are gone; the run was not changed", where=root,
            hint=f"if you moved the photos: epitransfer ingest {quote(folder.root)} --photos {moved}",
        )  # fmt: skip


def _find_moved(folder: RunFolder, name: str) -> Path | None:
    """A folder with the same name and the run's first photo, beside the run folder or beside its parent."""
    ends = name.replace("\\", "/").split("/")
    with suppress(InputError, OSError):
        for frame in (
            read_table(folder.output_path("frames"), "frames").select(["image", "image_sha256"])[:1].to_pylist()
        ):
            for place in (parent.joinpath(*ends[-n:]) for parent in folder.root.parents[:2] for n in (1, 2, 3)):
                if folder.digests.digest(place / frame["image"]) == frame["image_sha256"]:
                    return place
    return None


def check_pairs_can_be_matched(folder: RunFolder) -> None:
    """Stops if the pairs are of format 1, which did not record the distance of the ground."""
    if (folder.stage_record("pair") or {}).get("version") == 1:
        raise UsageError(
            "E-RUN-17", "match cannot use the pairs of this earlier version; the run was not changed",
            where=str(folder.root), hint=f"epitransfer run --out {quote(folder.root)}",
        )  # fmt: skip
