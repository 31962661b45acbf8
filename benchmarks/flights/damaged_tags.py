"""Maps flights with one damage at a time, and compares each map with that of the clean photos.

Points are compared if both maps have them at the same pixel of the same photo. The maps are not aligned first.
Differences are medians, in metres and in the sigmas that the damaged map states; the 3D sigma is the length of
(sigma x, sigma y, sigma z). "within" is the share of points within one sigma. "clean sigmas" are those of the clean
map: they show a map that only passes because it states large sigmas.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from benchmarks.flights.flight_data import CACHE
from benchmarks.flights.flights_table import add_run_options, print_heading, print_row, run_afresh, run_cells
from tests.support.files.tag_damages import DAMAGES, write_damaged
from tests.support.truth.map_difference import MapDifference, compare_maps

# Heading and width.
_COLUMNS = {
    "flight": 9, "damage": 15, "exit": 14, "mapped": 10, "parts": 8, "converged": 0, "points": 9, "compared": 9,
    "3D m": 7, "3D sigmas": 0, "3D within": 0, "3D clean sigmas": 0, "height m": 0, "height sigmas": 0,
    "height within": 0,
}  # fmt: skip


def _difference_cells(difference: MapDifference | None) -> dict[str, str]:
    if difference is None:
        return {"compared": "0"}
    return {
        "compared": f"{difference.points:,}",
        "3D m": f"{difference.distance_m:.3f}",
        "3D sigmas": f"{difference.distance_sigmas:.2f}",
        "3D within": f"{difference.distance_within:.0%}",
        "3D clean sigmas": f"{difference.distance_clean_sigmas:.2f}",
        "height m": f"{difference.height_m:.3f}",
        "height sigmas": f"{difference.height_sigmas:.2f}",
        "height within": f"{difference.height_within:.0%}",
    }


def _flight_folder(name: str) -> Path:
    for folder in (CACHE / name, Path(name)):
        if (folder / "photos").is_dir():
            return folder.resolve()
    raise argparse.ArgumentTypeError(f"{name} is no flight of `make data` and no folder with photos/ in it")


def main() -> None:
    """Leaves the runs in OUT/FLIGHT/DAMAGE and the copies in OUT/FLIGHT/photos/DAMAGE."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("flights", nargs="*", help="names, or folders with photos/ in them; default: weedon h20t")
    parser.add_argument("--damage", action="append", choices=DAMAGES, help="repeatable; default: all")
    parser.add_argument("--keep-clean", action="store_true", help="use the clean map in OUT if there is one")
    add_run_options(parser, "runs/damaged")
    options = parser.parse_args()
    try:
        flights = [_flight_folder(name) for name in options.flights or ("weedon", "h20t")]
    except argparse.ArgumentTypeError as error:
        parser.error(str(error))
    print_heading(_COLUMNS)
    for flight in flights:
        out, originals = options.out / flight.name, flight / "photos"
        clean = out / "clean"
        for damage in ("clean", *(options.damage or DAMAGES)):
            run = out / damage
            if not (options.score_only or (run == clean and options.keep_clean and (clean / "points").exists())):
                try:
                    photos = originals if run == clean else write_damaged(originals, out / "photos" / damage, damage)
                except ValueError as error:
                    print(f"{damage} is left out: {error}", file=sys.stderr)
                    continue
                run_afresh([*options.program, "run", "--photos", photos, "--to", "fuse"], run, options.jobs)
            cells = {"flight": flight.name, "damage": damage} | run_cells(run, len(list(originals.iterdir())))
            print_row(_COLUMNS, cells if run == clean else cells | _difference_cells(compare_maps(clean, run)))


if __name__ == "__main__":
    main()
