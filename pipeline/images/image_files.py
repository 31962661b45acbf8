"""Where the image of each frame is."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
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
    other_lenses: tuple[ImageFile, ...] = field(default=(), compare=False)  # Their photos of the same exposure

    @property
    def pixel_key(self) -> str:
        """Names the pixels that matchers see."""
        return self.sha256 + Path(self.pattern).stem


def image_files(frames: pa.Table, photo_root: str, run_images: Path, cache: Path) -> dict[str, ImageFile]:
    """The image of every usable frame, by frame_id.

    `run_images` is the folder `images` of the run, and `cache` its cache, which has the copies of URLs.
    """
    usable = frames.filter(frames.column("usable"))
    names = ("frame_id", "image", "image_sha256", "fixed_pattern", "other_lenses")
    rows = (usable.column(name).to_pylist() if name in usable.column_names else [None] * len(usable) for name in names)
    prefix = f"{photo_root}/" if photo_root else ""

    def locate(name: str) -> str:
        is_in_run = name.startswith(RUN_IMAGES)
        return f"{run_images}/{name.removeprefix(RUN_IMAGES)}" if is_in_run else find_copy(prefix + name, cache)

    def list_others(text: str | None) -> tuple[ImageFile, ...]:
        return tuple(ImageFile(locate(image), sha256) for image, sha256 in json.loads(text or "{}").items())

    return {
        frame: ImageFile(locate(image), sha256, locate(pattern) if pattern else "", list_others(others))
        for frame, image, sha256, pattern, others in zip(*rows, strict=True)
    }
