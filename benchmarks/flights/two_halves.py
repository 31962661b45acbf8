"""Compares the maps of the even and the odd photos of real flights. Nothing has changed between them.

usage: python -m benchmarks.flights.two_halves OUT FLIGHT...

Runs that are in OUT are used again. No control points are used.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

from epitransfer.stages.commands.compare import write_comparison

PROJECT = Path(__file__).resolve().parents[2]


def map_half(out: Path, flight: str, half: int) -> Path:
    """The run of every second photo, from the first (0) or the second (1) on."""
    run, photos = (out / f"{flight}_{'ab'[half]}{ending}" for ending in ("", ".photos"))
    if not (run / "points").exists():
        photos.mkdir(parents=True, exist_ok=True)
        for photo in sorted((PROJECT / "flights" / flight / "photos").iterdir())[half::2]:
            if not (photos / photo.name).exists():
                (photos / photo.name).symlink_to(photo.resolve())
        settings = ["--set", f"ingest.photos={photos.resolve()}", "--set", "refine.control_points=none"]
        command = [sys.executable, "-m", "epitransfer", "run", str(PROJECT / "workflows" / "public" / f"{flight}.toml")]
        subprocess.run(
            [*command, *settings, "--out", run, "--to", "fuse", "--jobs", "1"], check=True, stdout=sys.stderr
        )
    return run


def main(out: Path, flights: list[str]) -> None:
    """Prints one row for each flight."""
    print(
        "| flight | compared (m²) | added (m³) | removed (m³) | confirmed areas | flights disagree |\n"
        + "|---" * 6
        + "|"
    )
    for flight in flights:
        with tempfile.TemporaryDirectory() as folder:
            halves = map_half(out, flight, 0), map_half(out, flight, 1)
            found, _ = write_comparison(*halves, Path(folder), with_site=False)
        volumes = (f"{found[f'{kind}_m3']:,.0f} ± {found[f'{kind}_sigma_m3']:,.0f}" for kind in ("added", "removed"))
        confirmed = f"{sum(area['confirmed'] for area in found['areas'])} of {len(found['areas'])}"
        is_doubted = any(reason.startswith("flights disagree") for reason in found["verdict_reasons"])
        cells = f"`{flight}`", f"{found['compared_m2']:,.0f}", *volumes, confirmed, "yes" if is_doubted else "no"
        print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
