"""Writes a dataset part by part, in the workers."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

import pyarrow as pa

from epitransfer.pipeline.core.files.tables import write_table
from epitransfer.pipeline.core.files.writing import finished_file
from epitransfer.pipeline.core.workers.work import Item, Work
from epitransfer.schemas import TABLES


def map_to_dataset(
    work: Work,
    folder: Path,
    name: str,
    function: Callable[[Sequence[Item]], pa.Table],
    items: Iterable[Item],
    *,
    shard: int,
    label: str,
    here: bool = False,
    total: int | None = None,
) -> None:
    """As `Work.map`, but each result becomes a part of the table `name`. Parts that the folder has already stay."""
    folder.mkdir(parents=True, exist_ok=True)
    job = partial(_write_shard, folder, name, function, shard)
    for _ in work.map(job, enumerate(items), shard=shard, label=label, here=here, total=total):
        pass


def _write_shard(
    folder: Path, name: str, function: Callable[[Sequence[Item]], pa.Table], shard: int, items: list[tuple[int, Item]]
) -> None:
    path = folder / f"part-{items[0][0] // shard:05d}.parquet"
    if path.exists():
        return
    table = function([item for _, item in items])
    TABLES[name].check(table)
    with finished_file(path, folder.parent / "unfinished") as temporary:
        write_table(temporary, table)
