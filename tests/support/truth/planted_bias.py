"""The example's survey as if it lay elsewhere: back to the poses is one constant translation."""

from __future__ import annotations

from pathlib import Path

import laspy
import numpy as np

from epitransfer.pipeline.core.geometry.arrays import Floats


def shifted_list(text: str, shift_m: Floats) -> str:
    """A gcp_list.txt whose points are surveyed elsewhere; their pixels stay."""
    head, *rows = text.splitlines()
    moved = []
    for row in rows:
        fields = row.split("\t")
        xyz = np.array([float(value) for value in fields[:3]]) + shift_m
        moved.append("\t".join([*(f"{value:.4f}" for value in xyz), *fields[3:]]))
    return "\n".join([head, *moved]) + "\n"


def shift_tile(source: Path, target: Path, shift_m: Floats) -> None:
    """A tile whose returns lie elsewhere: the header's offsets move, the records stay to the bit."""
    tile = laspy.read(source)
    tile.header.offsets = tile.header.offsets + shift_m
    tile.points.offsets = tile.header.offsets
    tile.update_header()
    tile.write(target)


def shifted_survey(example: Path, work: Path, shift_m: Floats) -> Path:
    """A folder with the example's tiles and control points, shifted."""
    folder = work / "shifted"
    (folder / "lidar").mkdir(parents=True)
    for tile in sorted((example / "lidar").glob("*.laz")):
        shift_tile(tile, folder / "lidar" / tile.name, shift_m)
    text = (example / "gcp_list.txt").read_text(encoding="utf-8")
    (folder / "gcp_list.txt").write_text(shifted_list(text, shift_m), encoding="utf-8")
    return folder
