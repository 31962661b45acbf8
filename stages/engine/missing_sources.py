"""Stops a run before it changes anything, if it lacks the sources that it would need."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from epitransfer.pipeline.core.errors import InputError, UsageError, quote
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.inputs.readers.files import is_url
from epitransfer.stages.engine.config import Configuration
from epitransfer.stages.engine.run_folder import RunFolder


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
