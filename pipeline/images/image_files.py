"""Where the image of each frame is."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa

from pipeline.readers.remote_copies import find_copy

# Images that ingest extracted from a bag or video are in the run folder and have this prefix.
RUN_IMAGES = "run://images/"


@dataclass(frozen=True, slots=True)
class ImageFile:
    """The image of a frame."""

    location: str  # Path or URL
    sha256: str  # Checksum at ingest


def image_files(frames: pa.Table, photo_root: str, run_images: Path, cache: Path) -> dict[str, ImageFile]:
    """The image of every usable frame, by frame_id.

    `run_images` is the folder `images` of the run, and `cache` its cache, which has the copies of URLs.
    """
    usable = frames.filter(frames.column("usable"))
    rows = (usable.column(name).to_pylist() for name in ("frame_id", "image", "image_sha256"))
    prefix = f"{photo_root}/" if photo_root else ""
    return {
        frame: ImageFile(
            f"{run_images}/{image.removeprefix(RUN_IMAGES)}"
            if image.startswith(RUN_IMAGES)
            else find_copy(prefix + image, cache),
            sha256,
        )
        for frame, image, sha256 in zip(*rows, strict=True)
    }
