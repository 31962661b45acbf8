"""Maps generated cards with everyday events and rough settings, and follows each hint.

Each photo must be right within three sigmas, or be left out, or the run must stop. A warning earns nothing.
"""

from __future__ import annotations

import argparse
import sys
from concurrent.futures import ProcessPoolExecutor

from epitransfer.pipeline.core.workers.executors import limit_threads

limit_threads()

from tests.support.scenes.untidy_cards import Card  # noqa: E402 - after the threads are limited
from tests.support.truth.card_outcomes import Outcome, judge_card  # noqa: E402


def _judge(seed: int) -> tuple[str, bool, Outcome]:
    card = Card.draw(seed).add_mishap(seed)
    return f"{seed} {card.kind} {card.shape}: {', '.join(card.events)}", card.is_ambiguous, judge_card(card)


def main() -> int:
    """Prints each card that is not wholly right. Exits with 1 if a photo is wrong."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed; default: 0")
    parser.add_argument("--cards", type=int, default=1000, help="default: 1000")
    parser.add_argument("--jobs", type=int, default=1)
    options = parser.parse_args()
    outcomes = []
    plain = []
    with ProcessPoolExecutor(options.jobs) as pool:
        for name, is_ambiguous, outcome in pool.map(_judge, range(options.first, options.first + options.cards)):
            outcomes.append(outcome)
            plain += [] if is_ambiguous else [outcome]
            if outcome.refusal or outcome.right < outcome.exposures or (outcome.hints and not is_ambiguous):
                print(name, outcome, flush=True)
    counts = {
        "cards": len(outcomes),
        "that are not ambiguous": len(plain),
        "of these without any setting": sum(not one.hints and not one.refusal for one in plain),
        "that stop, also after their hints": sum(bool(one.refusal) for one in outcomes),
        "with a wrong photo": sum(one.wrong > 0 for one in outcomes),
        "with a sortie of several cameras or take-offs": sum(one.blended > 0 for one in outcomes),
        "photos": sum(one.exposures for one in outcomes),
        "left out": sum(one.left_out for one in outcomes),
        "wrong": sum(one.wrong for one in outcomes),
    }
    print("\n".join(f"{count:7,} {what}" for what, count in counts.items()))
    return int(any(outcome.wrong for outcome in outcomes))


if __name__ == "__main__":
    sys.exit(main())
