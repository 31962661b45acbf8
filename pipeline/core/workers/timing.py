"""Where the time of a stage goes: to the main process alone, or to shards that many cores can share."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")


def run_timed(function: Callable[[Item], Result], item: Item) -> tuple[Result, float]:
    """The result of a shard, and its seconds."""
    began = time.perf_counter()
    return function(item), time.perf_counter() - began


class ShardClock:
    """Collects the times of all maps of a stage."""

    def __init__(self) -> None:
        self._waited_s = 0.0
        self._longest_s = 0.0

    def map(
        self, run: Callable[[Iterable[Item]], Iterable[tuple[Result, float]]], shards: Iterable[Item]
    ) -> Iterator[Result]:
        """The results of `run`, which times each shard. To make a shard and to use its result counts as serial."""
        # Shards are made during the wait for a result, so their time is taken out of it.
        results = run(self._add_waits(shards, -1.0))
        for result, seconds in self._add_waits(results, 1.0):
            self._longest_s = max(self._longest_s, seconds)
            yield result

    def _add_waits(self, items: Iterable[Item], sign: float) -> Iterator[Item]:
        began = time.perf_counter()
        for item in items:
            self._waited_s += sign * (time.perf_counter() - began)
            yield item
            began = time.perf_counter()

    def to_json(self, stage_s: float) -> dict[str, float]:
        """The fields for the record of a stage that took so long."""
        serial_s = max(stage_s - self._waited_s, 0.0)
        return {"serial_seconds": round(serial_s, 3), "longest_shard_seconds": round(self._longest_s, 3)}
