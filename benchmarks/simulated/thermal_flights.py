"""Does the thermal correction do harm, and are its sigmas true? Rendered flights whose errors are drawn apart.

usage: python -m benchmarks.simulated.thermal_flights SEED...

Each flight has 1 to 6 strips, with turns or with one heading; a quarter have no times.
Each of these is there in half of the flights: a drift,
jumps, a random walk, a tilt of the sensor, a warmer side of the sun, cold corners, and a gradient of the ground.
Errors are RMS, after one offset. Seeds from 100 on were used for tuning.
"""

from __future__ import annotations

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import rasterio
from rasterio.transform import rowcol

from epitransfer.pipeline.core.progress import send_messages
from epitransfer.pipeline.core.workers.executors import limit_threads
from tests.support.scenes.warm_field import STRIPS, WarmField

# The sigma of each, K; for the gradient, K/m.
_SIGMAS = {"drift_k": 4.0, "jump_k": 2.0, "walk_k": 0.1, "tilt_k": 0.7, "corners_k": 2.0}
_SUN_K, _GRADIENT_K_M = 0.4, 0.08


def measure_flight(seed: int, folder: Path) -> tuple[float, float, float, float, float]:
    """The errors without and with the correction; the median sigma; and the shares within one sigma and two."""
    rng = np.random.default_rng([seed, 2])
    flight = {name: rng.normal(0.0, sigma) * rng.integers(2) for name, sigma in _SIGMAS.items()}
    flight |= {"walk_k": abs(flight["walk_k"]), "sun_k": rng.normal(0.0, _SUN_K, 2) * rng.integers(2)}
    flight |= {"turns": bool(rng.integers(2)), "strips": int(rng.integers(1, STRIPS + 1))}
    flight |= {"has_times": seed % 4 > 0}
    field, errors = WarmField.from_seed(seed, rng.normal(0.0, _GRADIENT_K_M, 2) * rng.integers(2)), []
    for is_corrected in (False, True):
        (own := folder / f"{seed}-{is_corrected}").mkdir()
        with send_messages(lambda _: None):
            xy, celsius = field.map(own, correct_drift=is_corrected, **flight)
        off = (celsius - field.celsius_at(xy))[np.isfinite(celsius)]
        errors.append(np.abs(off - off.mean()))
    with rasterio.open(own / "map.sigma.tif") as file:
        sigma = file.read(1)[rowcol(file.transform, *xy[np.isfinite(celsius)].T)]
    before, after = (float(np.sqrt(np.mean(one**2))) for one in errors)
    return before, after, float(np.median(sigma)), np.mean(errors[1] < sigma), np.mean(errors[1] < 2.0 * sigma)


def main() -> None:
    """Prints one row for each flight, and their summary."""
    limit_threads()
    if not (seeds := [*map(int, sys.argv[1:])]):
        sys.exit(__doc__)
    print("| seed | uncorrected, K | corrected, K | sigma, K | within one | within two |\n" + "|---" * 6 + "|")
    rows = []
    for seed in seeds:
        with TemporaryDirectory() as folder:
            rows.append(measure_flight(seed, Path(folder)))
        print(f"| {seed} |", *(f"{value:.2f} |" for value in rows[-1]), flush=True)
    table = np.array(rows)
    print("| mean |", *(f"{value:.2f} |" for value in table.mean(axis=0)))
    print(f"\nThe correction adds at most {np.max(table[:, 1] - table[:, 0]):.2f} K.")


if __name__ == "__main__":
    main()
