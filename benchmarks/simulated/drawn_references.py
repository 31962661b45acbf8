"""Does the score blame a right map, and are its figures true? Scores seeded maps against seeded references.

Each seed gives a map that is as good as it states. Those with an easy reference are scored again with a planted error.
"""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
from threadpoolctl import threadpool_limits

from epitransfer.pipeline.core.progress import send_messages
from tests.support.truth.reference_outcomes import FAULTS, Outcome, judge_reference

_MOST_SIGMAS = 3.0


def _judge(seed: int, *, is_planted: bool) -> Outcome:
    with TemporaryDirectory() as folder, threadpool_limits(1), send_messages(lambda _: None):
        return judge_reference(seed, Path(folder), is_planted=is_planted)[0]


def _list_wrong(outcome: Outcome) -> list[str]:
    return [f"{name} {off:+.1f} sigmas" for name, off in (outcome.sigmas or {}).items() if abs(off) > _MOST_SIGMAS]


def _share(count: int, total: int) -> str:
    return f"{count} of {total}, {100.0 * count / max(total, 1):.1f} %"


def _print_summary(honest: Sequence[Outcome], planted: Sequence[Outcome]) -> None:
    figures = [(name, off) for one in honest for name, off in (one.sigmas or {}).items()]
    easy = [one for one in honest if one.is_easy]
    print(f"\nblamed: {_share(sum(bool(one.blame) for one in honest), len(honest))}")
    print(f"stopped: {dict(Counter(one.error for one in honest if one.error))}")
    for words, limit in (("one sigma", 1.0), ("three sigmas", _MOST_SIGMAS)):
        print(f"figures within {words}: {_share(sum(abs(off) <= limit for _, off in figures), len(figures))}")
    for name in dict(figures):
        sigmas = np.abs([off for one, off in figures if one == name])
        print(f"  {name}: {len(sigmas)} stated, {np.mean(sigmas < 1.0):.0%} within one sigma")
    print(f"easy references that give the shift: {_share(sum(one.states_shift for one in easy), len(easy))}")
    print(f"planted errors that are found: {_share(sum(bool(one.blame) for one in planted), len(planted))}")
    for fault in FAULTS:
        found = [bool(one.blame) for one in planted if one.fault == fault]
        print(f"  {fault}: {sum(found)} of {len(found)}")


def main() -> None:
    """Prints each seed that has gone wrong, and a summary."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="seeds below 6000 were used to set the rules")
    parser.add_argument("--count", type=int, default=500)
    parser.add_argument("--jobs", type=int, default=1)
    options = parser.parse_args()
    honest = []
    with ProcessPoolExecutor(options.jobs) as pool:
        for one in pool.map(partial(_judge, is_planted=False), range(options.first, options.first + options.count)):
            honest.append(one)
            withheld = ["no shift"] * (one.is_easy and not one.states_shift)
            if faults := [*filter(None, [one.error]), *one.blame, *_list_wrong(one), *withheld]:
                print(f"{one.seed} {one.text}: {'; '.join(faults)}", flush=True)
        planted = [*pool.map(partial(_judge, is_planted=True), [one.seed for one in honest if one.is_easy])]
    for one in planted:
        if not one.blame:
            print(f"{one.seed} {one.text}: the planted {one.fault} is missed")
    _print_summary(honest, planted)


if __name__ == "__main__":
    main()
