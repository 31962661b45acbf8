"""Damaged files of a finished run: every command that reads them says which file it is, and nothing crashes."""

from __future__ import annotations

import random
import shutil
import time
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from epitransfer.pipeline.core.files.tables import parquet_files, read_table
from epitransfer.schemas import TABLES
from epitransfer.stages.commands.app import run as command_line
from epitransfer.stages.engine.run_folder import output_name
from tests.support.flights import copied, epitransfer
from tests.support.fuzzing import SLOWEST_S, anything, little_memory, mutations, mutations_wanted, survives

COMMANDS = (
    ("status", "{run}"),
    ("status", "{run}", "--json"),
    ("inspect", "{run}"),
    ("inspect", "{file}"),
    ("export", "{run}", "--to", "{new}.csv"),
    ("export", "{run}", "--to", "{new}.laz"),
    ("export", "{run}", "--to", "{new}.colmap"),
)
SLOW = (
    ("pair", "{run}", "--jobs", "1", "--set", "pair.max_range_m=90"),
    ("depth", "{run}", "--jobs", "1", "--set", "depth.max_range_m=90"),
    ("report", "{run}", "--set", "report.title=again"),
)


@pytest.mark.fuzz
def test_fuzz_tables(small_run: Path, tmp_path: Path) -> None:
    """Every table of a run; page checksums show most damage."""
    files = {name: parquet_files(small_run / output_name(name)) for name in TABLES}
    read = {name: found[0] for name, found in files.items() if found}
    outcomes = {
        name: survives(
            lambda path, name=name: read_table(Path(path), name), file.read_bytes(), tmp_path / f"{name}.parquet",
            max(mutations_wanted() // len(read), 4), verify=anything,
        )
        for name, file in read.items()
    }  # fmt: skip
    assert len(read) > 10
    assert all(outcome["refused"] for outcome in outcomes.values())


@pytest.mark.fuzz
@pytest.mark.slow
def test_fuzz_a_run_folder(small_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    first = copied(small_run, tmp_path / "first")
    files = [
        path.relative_to(first)
        for path in sorted(first.rglob("*"))
        if path.is_file() and path.suffix in {".parquet", ".json"}
    ]
    outcomes = {"whole": 0, "refused": 0}
    # Each is a command, which takes longer than a reader.
    for number in range(min(mutations_wanted(), 500)):
        rng = random.Random(number)  # noqa: S311 - damage, not secrets
        run = copied(first, tmp_path / str(number))
        file, command = run / rng.choice(files), rng.choice(COMMANDS if number % 10 else SLOW)
        file.write_bytes(next(mutations(file.read_bytes(), 1, number)))
        told = f"mutation {number}: {' '.join(command)} after damage to {file.relative_to(run)}"
        began = time.process_time()
        with little_memory():
            code = command_line([part.format(run=run, file=file, new=tmp_path / f"new{number}") for part in command])
        took = time.process_time() - began
        error = capsys.readouterr().err
        assert "Traceback" not in error, f"{told}\n{error}"
        assert code in {0, 2, 3, 4, 5, 8}, f"{told}: {code}\n{error}"
        assert took < SLOWEST_S, f"{told} took {took:.1f} s"
        outcomes["refused" if code else "whole"] += 1
        shutil.rmtree(run)
    print("run folder", outcomes)  # noqa: T201 - as in fuzzing
    assert outcomes["refused"]


def test_inspect_names_a_table_whose_column_name_is_no_text(tmp_path: Path) -> None:
    pq.write_table(pa.table({"height": [1.0]}), path := tmp_path / "table.parquet")
    path.write_bytes(path.read_bytes().replace(b"height", b"\xffeight"))
    done = epitransfer("inspect", path)
    assert (done.returncode, "E-INSPECT-03" in done.stderr) == (3, True)
