"""The sky and the mesh of a rendered orbit around a tower with a plain white top, below three skies.

usage: python -m benchmarks.simulated.orbits FOLDER [SKY ...]

Each orbit is rendered once, into FOLDER. The shares of the photos count the lower ring, which sees the sky.
The tower "remains" where the mesh lies within 0.5 m of it. What is over 1 m from it, and no ground, is "in the air".
"""

from __future__ import annotations

import sys
from pathlib import Path

import numpy as np

from epitransfer.pipeline.depth.depth_files import depth_map_path, read_depth_map, read_sky, sky_path
from tests.support.flights import epitransfer
from tests.support.scenes.orbit import POSES, SKIES, find_truth, read_model, score_model, write_orbit
from tests.support.scenes.suburb import name_inputs


def score_skies(run: Path) -> list[float]:
    """The shares of the sky that is found and that has a depth, and that of the tower which is taken for sky."""
    maps, rows = run / "dense" / "depth", []
    for name in list(POSES)[:28:3]:
        (is_sky, is_tower), has_depth = find_truth(name), np.isfinite(read_depth_map(depth_map_path(maps, name))[0])
        found = read_sky(sky_path(maps, name)) if sky_path(maps, name).exists() else np.zeros_like(is_sky)
        rows.append([found[is_sky].mean(), has_depth[is_sky].mean(), found[is_tower].mean()])
    return list(np.mean(rows, axis=0))


def main(folder: Path, *skies: str) -> None:
    """Prints the table."""
    print("| sky | found | with a depth | tower taken for sky | tower that remains | mesh in the air |")
    print("|---" * 6 + "|")
    for sky in skies or SKIES:
        own = folder / sky
        if not (own / "camera.yaml").exists():
            write_orbit(own, sky)
        epitransfer("run", *name_inputs(own), "--out", own / "run", "--dense", "--to", "dense").check_returncode()
        epitransfer("export", own / "run", "--to", own / "tower.glb", "--overwrite").check_returncode()
        shares = *score_skies(own / "run"), *score_model(read_model(own / "tower.glb")[0])
        print(f"| {sky} |", *(f"{100 * share:.2f} % |" for share in shares))


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:]) if sys.argv[1:] else sys.exit(__doc__)
