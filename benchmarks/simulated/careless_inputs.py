"""What happens with careless inputs: the right depths, an error that names the cause, or wrong depths.

usage: python -m benchmarks.simulated.careless_inputs FOLDER [CASE ...]

FOLDER gets a small example flight, the changed inputs and a run of each. CASE is a word in the name of a case.
Exits with 1 if a run ends with wrong depths and without an error.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.support.truth.careless_cases import CASES, Flights, Result, run_case

# --- the inputs ---


# --- runs ---


def message(result: Result) -> str:
    """The error with what was found and its hint, or the warnings."""
    lines = [" ".join(line.split()) for line in result.said.splitlines()]
    wanted = ("error[", "found ", "hint ") if result.code else ("warning",)
    return " | ".join(line for line in lines if line.startswith(wanted))


def main(folder: Path, wanted: Sequence[str]) -> int:
    """Prints the table; returns the number of runs with wrong depths and without an error."""
    flights = Flights.write(folder.resolve())
    print(f"{'input':30}{'exit':>5}{'error':>9}{'1 sigma':>9}{'2 sigma':>9}  result")
    wrong = 0
    for case in CASES:
        if wanted and not any(word in case.name for word in wanted):
            continue
        result = run_case(case, flights, folder.resolve() / re.sub(r"\W+", "_", case.name))
        one, two = result.within
        numbers = f"{result.error:9.2%}{one:9.0%}{two:9.0%}" if result.depths else f"{'-':>9}{'-':>9}{'-':>9}"
        print(f"{case.name:30}{result.code:5}{numbers}  {result.verdict}: {message(result)}", flush=True)
        wrong += result.verdict.startswith("wrong")
    return wrong


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit("usage: python -m benchmarks.simulated.careless_inputs FOLDER [CASE ...]")
    sys.exit(min(main(Path(sys.argv[1]), sys.argv[2:]), 1))
