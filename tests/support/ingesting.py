"""Ingest without a run folder."""

import json
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa

from epitransfer.pipeline.core.workers.threads import ONE_THREAD
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.schemas import TABLES
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.ingest import run
from tests.support.files.photo_files import GIMBAL, exif_block, write_photo


class Recorder:
    """A context without a run folder."""

    threads = ONE_THREAD

    def __init__(self, crs: str = "auto") -> None:
        self.crs = crs
        self.tables: dict[str, pa.Table] = {}
        self.known: dict[str, Any] = {}
        self.warnings: list[str] = []
        self.items = (0, 0)
        self.folder = tempfile.TemporaryDirectory()

    def setting(self, key: str) -> str | None:
        """No setting of another stage is given."""
        return self.crs if key == "ingest.crs" else None

    def list_named_paths(self) -> list[str]:
        return []

    def write(self, name: str, table: pa.Table) -> None:
        TABLES[name].check(table)
        self.tables[name] = table

    def write_batches(self, name: str, pieces: Iterable[pa.Table]) -> None:
        self.write(name, pa.concat_tables(list(pieces)))

    def output_path(self, name: str) -> Path:
        folder = Path(self.folder.name) / name
        if name != "timeline":
            folder.mkdir(exist_ok=True)
        return folder

    @property
    def cache(self) -> Path:
        return self.output_path("cache")

    @property
    def scratch(self) -> Path:
        return self.output_path("scratch")

    def map_each(self, function: Callable[[Any], Any], items: Iterable[Any], _label: str = "") -> Iterator[Any]:
        return map(function, items)

    def check_later_stages(self, _: object) -> None:
        pass

    record_facts = Context.record_facts

    def record_fact(self, key: str, value: Any) -> None:
        self.known[key] = json.loads(json.dumps(value, allow_nan=False))

    def warn(self, text: str) -> None:
        self.warnings.append(text)

    def record_item_counts(self, total: int, failed: int) -> None:
        self.items = (total, failed)

    def map(
        self,
        function: Callable[[Sequence[Any]], Any],
        items: Iterable[Any],
        *,
        shard: int,
        label: str,
        here: bool = False,
    ) -> Iterator[Any]:
        del label, here
        listed = list(items)
        for first in range(0, len(listed), shard):
            yield function(listed[first : first + shard])

    def rows(self, name: str) -> list[dict[str, Any]]:
        return self.tables[name].to_pylist()


def ingest(photos: Path | str, **keys: Any) -> Recorder:
    context = Recorder(keys.get("crs", "auto"))
    run(IngestConfig(photos=str(photos), **keys), context)  # type: ignore[arg-type]
    return context


def flight(folder: Path, count: int = 3, *, rtk: bool = False, relative: bool = True, **exif: Any) -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    for n in range(1, count + 1):
        tags = {**GIMBAL, "AbsoluteAltitude": f"{150 + n:+.2f}"}
        if relative:
            tags["RelativeAltitude"] = f"{40 + n:+.2f}"
        if rtk:
            tags |= {"RtkFlag": "50", "RtkStdLon": "0.011", "RtkStdLat": "0.012", "RtkStdHgt": "0.02"}
        place = {"latitude": 37.5 + n * 4.5e-5, "longitude": -78.3, "altitude": 150.0 + n}
        exif_of_photo = exif_block(place=place, taken=f"2024:06:01 08:12:0{n}", **exif)
        write_photo(folder / f"DJI_{n:04d}.JPG", xmp=tags, exif=exif_of_photo, colour=(n, 90, 60))
    return folder
