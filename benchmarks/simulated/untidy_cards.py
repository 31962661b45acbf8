"""Georeferences generated cards with up to three everyday events each, and follows the hints of every refusal."""

from __future__ import annotations

import argparse
import sys
from concurrent.futures import ProcessPoolExecutor

from pipeline.engine.executors import limit_threads
from tests.support.scenes.untidy_cards import Card
from tests.support.truth.card_outcomes import Outcome, judge_card


def _judge(seed: int) -> tuple[str, Outcome]:
    card = Card.draw(seed)
    return f"{seed} {card.kind}: {', '.join(card.events)}", judge_card(card)


def main() -> int:
    """Prints each card that is not wholly right. Exits with 1 after a silent fault, or a hint that leads nowhere."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed; default: 0")
    parser.add_argument("--cards", type=int, default=1000, help="default: 1000")
    parser.add_argument("--jobs", type=int, default=1)
    options = parser.parse_args()
    outcomes = []
    with ProcessPoolExecutor(options.jobs, initializer=limit_threads) as pool:
        for name, outcome in pool.map(_judge, range(options.first, options.first + options.cards), chunksize=5):
            outcomes.append(outcome)
            if outcome.hints or not outcome.is_sound or outcome.named or outcome.blended:
                print(name, outcome, flush=True)
    counts = {
        "cards": len(outcomes),
        "without any setting": sum(not one.hints and not one.refusal for one in outcomes),
        "with every photo at its exposure": sum(one.is_sound and not one.named for one in outcomes),
        "whose hints lead nowhere": sum(bool(one.refusal) for one in outcomes),
        "with a sortie of several cameras or take-offs": sum(one.blended > 0 for one in outcomes),
        "with spare sorties": sum(one.spare_sorties > 0 for one in outcomes),
        "photos": sum(one.exposures for one in outcomes),
        "misplaced or unplaced, and named": sum(one.named for one in outcomes),
        "misplaced in silence": sum(one.silent for one in outcomes),
    }
    print("\n".join(f"{count:7,} {what}" for what, count in counts.items()))
    return int(not all(outcome.is_sound for outcome in outcomes))


if __name__ == "__main__":
    sys.exit(main())
