"""Where the image of each frame is."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa

from pipeline.readers.remote_copies import find_copy

# Fixed patterns, and images that ingest extracted from a bag or video, are in the run folder and have this prefix.
RUN_IMAGES = "run://images/"


@dataclass(frozen=True, slots=True)
class ImageFile:
    """The image of a frame."""

    location: str  # Path or URL
    sha256: str  # Checksum at ingest
    pattern: str = ""  # Path of the file with what is fixed in the image; its name is a checksum

    @property
    def pixel_key(self) -> str:
        """Names the pixels that matchers see."""
        return self.sha256 + Path(self.pattern).stem


def image_files(frames: pa.Table, photo_root: str, run_images: Path, cache: Path) -> dict[str, ImageFile]:
    """The image of every usable frame, by frame_id.

    `run_images` is the folder `images` of the run, and `cache` its cache, which has the copies of URLs.
    """
    usable = frames.filter(frames.column("usable"))
    rows = (usable.column(name).to_pylist() for name in ("frame_id", "image", "image_sha256"))
    patterns = usable.column("fixed_pattern").to_pylist() if "fixed_pattern" in usable.column_names else None
    prefix = f"{photo_root}/" if photo_root else ""

    def locate(name: str) -> str:
        is_in_run = name.startswith(RUN_IMAGES)
        return f"{run_images}/{name.removeprefix(RUN_IMAGES)}" if is_in_run else find_copy(prefix + name, cache)

    return {
        frame: ImageFile(locate(image), sha256, locate(pattern) if pattern else "")
        for frame, image, sha256, pattern in zip(*rows, patterns or [None] * len(usable), strict=True)
    }
