"""Does rough control pass as good, and is sound control doubted? Draws small networks without pixels.

Every second draw has no log. "Off" is a median error above three sigmas, on any axis.
"""

from __future__ import annotations

import argparse

import pandas as pd
from threadpoolctl import threadpool_limits

from tests.support.truth.control_draws import KINDS, draw_control


def main() -> None:
    """Prints the draws that went wrong, then one row for each kind."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--draws", type=int, default=200, help="of each kind; default: 200")
    parser.add_argument("--first", type=int, default=1000, help="the first seed; those below 1000 served for tuning")
    parser.add_argument("--all", action="store_true", help="also map the draws that the first test doubts")
    given, rows = parser.parse_args(), []
    for kind in KINDS:
        for seed in range(given.first, given.first + given.draws):
            one = draw_control(kind, seed, has_log=seed % 2 == 0, maps_doubted=given.all)
            is_good, is_off = not one.reasons, one.off > 3.0
            if is_good != (kind == "sound") or (is_off and kind != "web map"):
                print(
                    f"{kind} {seed}, {one.size_m:.2f} m: {one.off:.1f} sigmas off; {one.reasons or 'good'}", flush=True
                )
            rows.append({
                "kind": kind, "log": seed % 2 == 0, "draws": 1, "good": is_good, "good and off": is_good and is_off,
                "doubted and off": is_off and not is_good, "refused": one.reasons.startswith("E-"),
                "blunder left out": kind == "blunder" and "p0" in one.left_out,
                "other left out": any(kind != "blunder" or name != "p0" for name in one.left_out),
            })  # fmt: skip
    print(pd.DataFrame(rows).groupby(["kind", "log"], sort=False).sum().to_string())


if __name__ == "__main__":
    with threadpool_limits(1):
        main()
