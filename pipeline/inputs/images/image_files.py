"""Where the image of each frame is."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

import pyarrow as pa

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.inputs.readers.remote_copies import find_copy

# Fixed patterns, and images that ingest extracted from a bag or video, are in the run folder and have this prefix.
RUN_IMAGES = "run://images/"


@dataclass(frozen=True, slots=True)
class ImageFolders:
    """Where the files are that frames name."""

    photo_root: str
    run_images: Path  # The folder `images` of the run
    cache: Path  # It has the copies of URLs

    def find(self, image: str, sha256: str, pattern: str | None, other_lenses: Mapping[str, str]) -> ImageFile:
        """The image of a frame; `other_lenses` has checksums by name."""
        others = tuple(ImageFile(self._locate(name), checksum) for name, checksum in other_lenses.items())
        return ImageFile(self._locate(image), sha256, self._locate(pattern) if pattern else "", others)

    def _locate(self, name: str) -> str:
        if name.startswith(RUN_IMAGES):
            return f"{self.run_images}/{name.removeprefix(RUN_IMAGES)}"
        return find_copy(f"{self.photo_root}/{name}" if self.photo_root else name, self.cache)


def image_files(frames: pa.Table, photo_root: str, run_images: Path, cache: Path) -> dict[str, ImageFile]:
    """The image of every usable frame, by frame_id; the folders are those of `ImageFolders`."""
    usable = frames.filter(frames.column("usable"))
    names = ("frame_id", "image", "image_sha256", "fixed_pattern", "other_lenses")
    rows = (usable.column(name).to_pylist() if name in usable.column_names else [None] * len(usable) for name in names)
    folders = ImageFolders(photo_root, run_images, cache)
    return {
        frame: folders.find(image, sha256, pattern, json.loads(others or "{}"))
        for frame, image, sha256, pattern, others in zip(*rows, strict=True)
    }
