"""What a season knows of the photos of a card before any stage has run: their digests, times and places."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass
from pathlib import Path

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.files.digests import digest_remote
from epitransfer.pipeline.inputs.readers.files import is_url
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_photo
from epitransfer.pipeline.products.exports.flight_dataset import shorten_digests
from epitransfer.stages.commands.seasons.layout import Season


@dataclass(frozen=True, slots=True)
class CardPhoto:
    """As its own file and tags describe it."""

    version: str  # of its file
    digest: str  # shortened, as in a dataset
    time_ns: int | None
    camera: str
    place_deg: Sequence[float] | None  # longitude and latitude
    above_takeoff_m: float | None

    @property
    def exposure(self) -> str:
        """The same for copies of a photo, also with new position tags."""
        return str(self.time_ns or self.digest)


def read_card_photos(season: Season, card: str, files: Sequence[str]) -> dict[str, CardPhoto]:
    """By their paths or URLs. Only those that are new or changed are read."""
    kept = season.locate_inputs(card) / "photos.json"
    known = {}
    with suppress(OSError, ValueError, TypeError):
        known = {file: CardPhoto(*values) for file, values in json.loads(kept.read_bytes()).items()}
    photos = {file: _read_photo(file, known.get(file)) for file in files}
    if not photos.items() <= known.items():
        season.keep(kept, json.dumps({file: astuple(photo) for file, photo in (known | photos).items()}).encode())
    return photos


def _stamp_file(file: Path) -> str:
    status = file.stat()
    return f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"


def _read_photo(file: str, known: CardPhoto | None) -> CardPhoto:
    # The run reports a photo that cannot be read.
    with suppress(EpiTransferError, OSError):
        version = digest_remote(file) if is_url(file) else _stamp_file(Path(file))
        if known and known.version == version:
            return known
        record = read_photo(file, decode=lambda *_: None)
        (digest,) = shorten_digests([record.sha256])
        position = record.position
        return CardPhoto(
            version,
            digest,
            time_ns=round(record.time.timestamp() * 1e9) if record.time else None,
            camera=f"{record.make} {record.model} {record.serial}",
            place_deg=[position.longitude_deg, position.latitude_deg] if position else None,
            above_takeoff_m=record.relative_m,
        )
    return CardPhoto("", "", None, "", None, None)
