"""The names in a run folder that the library needs too."""

from __future__ import annotations

from pathlib import Path

PRODUCTS = {name: f"products/{name}" for name in ("surface", "terrain", "classes", "orthophoto", "mesh")}
"""The stages of the products, each with its output."""

MANIFEST = "manifest.json"
STATE_FOLDER = ".epitransfer"
# The folders in `dense`.
DENSE_DEPTH, DENSE_POINTS, DENSE_SKY, DENSE_LOCAL = "depth", "points", "sky", "local"
# The raster in `products/orthophoto`.
ORTHOPHOTO_FILE = "orthophoto.tif"


def find_cache(root: Path) -> Path:
    """The folder of content-addressed files that later runs reuse."""
    return root / STATE_FOLDER / "cache"
