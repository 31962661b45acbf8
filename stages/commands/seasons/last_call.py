"""What a season has given to the run of a card. The run itself knows only the files and the settings that it got."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.texts import rewrite_texts
from epitransfer.pipeline.inputs.readers.files import is_url
from epitransfer.stages.commands.seasons.cards import Card
from epitransfer.stages.commands.seasons.layout import Season, SeasonOptions
from epitransfer.stages.engine.config import load_workflow
from epitransfer.stages.engine.registry import CONFIG_MODELS
from epitransfer.stages.engine.run_folder import RunFolder

_FILE = "last_call.json"
_PLACES = ("dataset", "lidar", "reference")


@dataclass(frozen=True, slots=True)
class LastCall:
    """The last one in which the workflow of a card has reached its end."""

    season: Season  # with the options of that call
    digest: str

    @classmethod
    def load(cls, season: Season, card: str) -> LastCall | None:
        """None if there was no such call."""
        with suppress(OSError, ValueError, TypeError, KeyError):
            stored = json.loads((season.locate_inputs(card) / _FILE).read_bytes())
            places = {key: str(season.root / place) for key, place in stored["places"].items()}
            return cls(replace(season, options=SeasonOptions(**stored["options"] | places)), stored["digest"])
        return None

    @staticmethod
    def save(season: Season, card: Card, choice: object) -> None:
        """`choice` is all that the season has chosen for the card, beside its workflow file."""
        options = asdict(season.options)
        paths = {key: options[key] for key in _PLACES if options[key] and not is_url(options[key])}
        places = {key: _shorten(season, os.path.expanduser(path)) for key, path in paths.items()}  # noqa: PTH111 - as settings
        stored = {"options": options, "places": places, "digest": _digest(season, card, choice)}
        season.keep(season.locate_inputs(card.name) / _FILE, json.dumps(stored, default=str).encode())

    def has_given(self, card: Card, choice: object) -> bool:
        """Whether the run has got this choice and the present workflow file, and no other settings since."""
        return self.digest == _digest(self.season, card, choice)


def _digest(season: Season, card: Card, choice: object) -> str:
    settings = [load_workflow(card.workflow, CONFIG_MODELS), choice, RunFolder(season.runs / card.name).workflow]
    as_json = json.loads(json.dumps(settings, default=str))
    return digest_json(
        rewrite_texts(as_json, lambda text: _shorten(season, text) if Path(text).is_absolute() else text)
    )


def _shorten(season: Season, path: str) -> str:
    """One spelling of a path, within the season without its folder."""
    return os.path.realpath(path).removeprefix(f"{season.root.resolve()}{os.sep}")
