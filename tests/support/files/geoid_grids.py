"""Small geoid grids."""

import struct
from pathlib import Path

import numpy as np


def write_gtx(path: Path, values: np.ndarray, *, lat: float, lon: float, step: float) -> Path:
    """A vertical grid in the GTX format: south-west corner, steps, rows from the south, big endian."""
    header = struct.pack(">ddddii", lat, lon, step, step, *values.shape)
    path.write_bytes(header + values.astype(">f4").tobytes())
    return path
