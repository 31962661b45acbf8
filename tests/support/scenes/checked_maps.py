"""The facts of a map with checkpoints, without photos or points."""

import numpy as np

from epitransfer.pipeline.core.facts import RunFacts
from epitransfer.pipeline.quality.span import format_places

SITE_M = np.array([300.0, 200.0])


def spread_places(count, rng):
    """(count, 2) over the whole site, as a surveyor lays them out: each far from those before it."""
    candidates = rng.uniform(0.05 * SITE_M, 0.95 * SITE_M, (200, 2))
    distances_m = np.linalg.norm(candidates - SITE_M / 2.0, axis=1)
    places = []
    for _ in range(count):
        places.append(candidates[np.argmax(distances_m)])
        distances_m = np.linalg.norm(candidates[:, None] - places, axis=2).min(axis=1)
    return np.array(places)


LAYOUTS = {
    "all over": spread_places,
    "at random": lambda count, rng: rng.uniform(0.0, SITE_M, (count, 2)),
    "in a corner": lambda count, rng: 0.3 * spread_places(count, rng),
    "in one half": lambda count, rng: (0.5, 1.0) * spread_places(count, rng),
    "in the middle": lambda count, rng: 0.6 * spread_places(count, rng) + 0.2 * SITE_M,
    "along a road": lambda count, rng: np.outer(rng.uniform(0.0, 1.0, count), SITE_M) + rng.normal(0, 3, (count, 2)),
}


def enlarge_errors(errors_m, rng):
    """Some of them grow, by a little or up to a blunder."""
    factors = 1.0 + 10.0 ** rng.uniform(-2.0, 3.0, errors_m.shape)
    return errors_m * np.where(rng.random(errors_m.shape) < rng.uniform(0.05, 0.6), factors, 1.0)


def draw_error_field(rng):
    """A function from places (n, 2) to errors (n, 3): a shift, a similarity, a dome and noise, each of any size."""
    shift_m, turn_m, tilt_m, dome_m, noise_m = 10.0 ** rng.uniform(-2.5, -0.5, 5)
    shift, (turn, scale), tilt = rng.normal(0.0, shift_m, 3), rng.normal(0.0, turn_m, 2), rng.normal(0.0, tilt_m, 2)
    dome = rng.normal(0.0, dome_m)
    pivot = rng.uniform(0.0, SITE_M)

    def errors_at(places):
        x, y = ((places - pivot) / 100.0).T
        smooth = np.column_stack([scale * x - turn * y, turn * x + scale * y, tilt @ (x, y) + dome * (x**2 + y**2)])
        return shift + smooth + rng.normal(0.0, noise_m, smooth.shape)

    return errors_at


def checked_facts(
    places, errors_m, *, names=None, survey_m=0.001, predicted_m=10.0, origins=((0.0, 0.0),), sigma_m=10.0, listed=None
):
    """The map has one part of the site's size at each origin."""
    names = names or [f"CHK-{number}" for number in range(len(places))]
    mapped = np.random.default_rng(0).uniform(0.0, SITE_M, (100, 2))
    parts = [
        {"photo": "a", "share": 1 / len(origins), "distance_m": np.hypot(*at), "places": format_places(mapped + at)}
        for at in origins
    ]
    east, north, up = np.mean(np.square(errors_m), axis=0)
    points = [
        {"name": name, "error_m": list(error), "sigma_m": [sigma_m] * 3, "survey_sigma_m": [survey_m] * 3}
        | {"listed": listed}
        for name, error in zip(names, errors_m, strict=True)
    ]
    refine = {
        "checkpoints": {"n": len(points), "rmse_h_m": np.sqrt(east + north), "rmse_v_m": np.sqrt(up), "points": points},
        "checkpoint_places_m": {name: [*place, 0.0] for name, place in zip(names, places, strict=True)},
    }
    accuracy = {
        "horizontal_m": predicted_m,
        "shared_m": 0.8 * predicted_m,
        "within_m": 0.6 * predicted_m,
        "local_m": 0.001,
        "worst_share": 0.0,
    }
    fuse = {"accuracy": accuracy, "parts": parts}
    return RunFacts.of({"ingest": {"height_datum": "ellipsoidal"}, "refine": refine, "fuse": fuse})
