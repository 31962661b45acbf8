"""Sigmas of depths on simulated flights whose true errors are not those that the program expects.

usage: python -m benchmarks.simulated.wrong_priors [FLIGHTS]

Each flight has 24 photos, out and back at 40 m. Its depths share most of their error, so a share from 20 flights is
itself uncertain by about 7 %.
"""

from __future__ import annotations

import sys

import numpy as np

from tests.support.truth.flight_errors import TrueErrors, depth_errors, redraw

CASES = {
    "half the priors": TrueErrors(0.5),
    "as the priors": TrueErrors(),
    "twice the priors": TrueErrors(2.0),
    "random walk of 0.6 m per minute": TrueErrors(walk_m=0.6),
    "two jumps of 0.5 m per axis": TrueErrors(jump_m=0.5),
    "a lens with a ripple of 0.5 px": TrueErrors(ripple_px=0.5),
}


def main(flights: int) -> None:
    """Prints one row per kind of error."""
    print("| true errors | median error | within one sigma | within two |\n|---|---|---|---|")
    for name, errors in CASES.items():
        rows = []
        for seed in range(flights):
            drawn = redraw(seed, frames=12, per_pair=60, errors=errors)
            off, sigma = np.abs(depth_errors(drawn, "flight"))
            rows.append([np.median(off / np.concatenate(drawn.depths)), np.mean(off < sigma), np.mean(off < 2 * sigma)])
        error, one, two = 100.0 * np.mean(rows, axis=0)
        print(f"| {name} | {error:.2f} % | {one:.0f} % | {two:.0f} % |", flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 20)
