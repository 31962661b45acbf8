"""The simulated recording that the tests of log and bag formats write and read."""

from epitransfer.pipeline.example.flight import (
    CONSUMER_DRONE,
    SimulatedLog,
    logged_poses,
    simulate_log,
    simulate_trajectory,
)
from epitransfer.pipeline.example.site import Site


def record_flight(photos: int) -> SimulatedLog:
    site = Site.from_seed(7)
    return simulate_log(site, logged_poses(simulate_trajectory(site.terrain, photos, 7), CONSUMER_DRONE, 7))
