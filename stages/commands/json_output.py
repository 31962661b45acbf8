"""The answer of a command with `--json`."""

from __future__ import annotations

import json


def format_json(answer: object) -> str:
    """JSON that any parser reads: a number that is not finite becomes null, and a path becomes text."""
    lenient = json.dumps(answer, default=str)
    return json.dumps(json.loads(lenient, parse_constant=lambda _: None))
