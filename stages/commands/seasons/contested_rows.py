"""Finds the rows of a season's control list that fit two flights. File names repeat from card to card."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.files.layout import STATE_FOLDER
from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.inputs.readers.files import IMAGE_SUFFIXES, ImageNames, find_files
from epitransfer.pipeline.inputs.readers.text.control_points import GcpImagePoint
from epitransfer.stages.commands.seasons.card_photos import CardPhoto, read_card_photos
from epitransfer.stages.commands.seasons.cards import list_card_folders
from epitransfer.stages.commands.seasons.layout import Season


class RowContest:
    """The rows of one list that fit the photos of one card.

    Each run keeps a note of these rows. So its marks serve no other flight after its card is gone or used again.
    """

    def __init__(
        self, season: Season, card: str, key: str, rows: Sequence[GcpImagePoint], files: Sequence[str]
    ) -> None:
        self._season = season
        self._card = card
        self._note = Path(STATE_FOLDER, f"{key}.json")
        self._photos = self._find_photos(card, rows, files)

    def find_contested(self, lies_near: Callable[[GcpImagePoint, CardPhoto], bool]) -> tuple[set[int], list[str]]:
        """The lines of the rows that another flight may own, and a warning for each such flight."""
        lines: set[int] = set()
        warnings = []
        for rows, rival, remedy in (*self._contest_cards(lies_near), *self._contest_earlier_flights()):
            if rows:
                lines |= {row.line for row in rows}
                counted = pluralize(len(rows), "control row")
                warnings.append(f"left out {counted}, such as that of {rows[0].image}, because {rival}. {remedy}")
        return lines, warnings

    def leave_note(self, run: Path) -> None:
        """In the run of the card."""
        exposures = {_identify(row): photo.exposure for row, photo in self._photos.items()}
        self._season.keep(run / self._note, json.dumps(exposures).encode())

    def _contest_cards(
        self, lies_near: Callable[[GcpImagePoint, CardPhoto], bool]
    ) -> Iterator[tuple[list[GcpImagePoint], str, str]]:
        unnamed = [row for row in self._photos if self._card not in list_folders(row.image)]
        for name in (name for name in list_card_folders(self._season) if unnamed and name != self._card):
            # Its own flight reports a card that cannot be read.
            with suppress(EpiTransferError, OSError):
                files = find_files(str(self._season.cards / name), IMAGE_SUFFIXES)
                rivals = self._find_photos(name, unnamed, files).items()
                rows = [row for row, photo in rivals if self._is_other(row, photo.exposure) and lies_near(row, photo)]
                example = f"{self._card}/{unnamed[0].image}"
                remedy = f"Write the name of its card in front of each photo, as in {example}"
                yield rows, f"the card {name} has such a photo too", remedy

    def _contest_earlier_flights(self) -> Iterator[tuple[list[GcpImagePoint], str, str]]:
        for run in sorted(self._season.runs.iterdir()):
            if (run / self._note).is_file() and not (self._season.cards / run.name).is_dir():
                exposures: Mapping[str, str] = json.loads((run / self._note).read_bytes())
                rows = [row for row in self._photos if self._is_other(row, exposures.get(_identify(row)))]
                remedy = f"If they are marked in the photos of {self._card}, put them into a list on that card"
                yield rows, f"the earlier flight {run.name} has such a photo too", remedy

    def _is_other(self, row: GcpImagePoint, exposure: str | None) -> bool:
        return exposure not in (None, self._photos[row].exposure)

    def _find_photos(
        self, card: str, rows: Sequence[GcpImagePoint], files: Sequence[str]
    ) -> dict[GcpImagePoint, CardPhoto]:
        """The photo of a card that each row names, if it has one."""
        names = ImageNames({file: file for file in files})
        file_of_row = {row: found[0] for row in rows if (found := names.find_frames(row.image))}
        photos = read_card_photos(self._season, card, [*{*file_of_row.values()}])
        return {row: photos[file] for row, file in file_of_row.items()}


def list_folders(image: str) -> list[str]:
    """Those in the name of a photo, as a list has it."""
    return image.replace("\\", "/").split("/")[:-1]


def _identify(row: GcpImagePoint) -> str:
    return f"{row.image} {row.u_px} {row.v_px}"
