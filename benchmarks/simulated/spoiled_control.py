"""Does a wrong control point or reference pass as a good map, and is a sound one doubted?

usage: python -m benchmarks.simulated.spoiled_control OUT [--draws 200] [--sound 50] [--first 0] [--smaller 1]

One flight is rendered and matched once. Each draw ties it to three to eight control points, to LiDAR or to a raster,
with one mistake or none. "Wrong" is the verdict `good` with an error above three times the stated one.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import pandas as pd

from tests.support.truth.spoiled_control import try_control, write_matched_flight


def main() -> None:
    """Prints each draw, then one row for each kind of mistake."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("out", type=Path)
    parser.add_argument("--draws", type=int, default=200, help="with a mistake; default: 200")
    parser.add_argument("--sound", type=int, default=50, help="without one; default: 50")
    parser.add_argument("--first", type=int, default=0, help="seed of the first draw; default: 0")
    parser.add_argument("--smaller", type=float, default=1.0, help="divides the sizes of the mistakes; default: 1")
    given = parser.parse_args()
    flight, rows = given.out.resolve() / "flight", []
    if not flight.exists():
        write_matched_flight(flight)
    for is_spoiled, count in ((False, given.sound), (True, given.draws)):
        for seed in range(given.first, given.first + count):
            one = try_control(flight, given.out.resolve() / "draw", seed, is_spoiled=is_spoiled, smaller=given.smaller)
            (given.out / f"{one.spoil}-{seed}.txt").write_text(one.told, encoding="utf-8")
            print(f"{seed} {one.source}, {one.spoil} {one.size:.2f}: {one.verdict} {one.off:.1f}", flush=True)
            ends = {"refused": one.verdict.startswith("E-"), "doubted": one.verdict in {"check", "unusable"}}
            ends |= {"good": one.verdict == "good" and one.off <= 3.0, "wrong": one.off > 3.0}
            rows.append({"mistake": one.spoil, "draws": 1} | ends)
    print(pd.DataFrame(rows).groupby("mistake", sort=False).sum().to_string())


if __name__ == "__main__":
    main()
