"""Every limit is documented, tried by the benchmark, and refuses."""

import runpy
from dataclasses import replace
from pathlib import Path

import pytest

from epitransfer.pipeline.core import limits
from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.inputs.readers.text import control_points, text_table
from tests.support.files.limit_trials import TRIALS


@pytest.mark.slow
def test_every_limit_is_documented_and_tried() -> None:
    page = "\n".join(runpy.run_path(str(Path(__file__).parents[2] / "docs" / "reference.py"))["size_limits"]())
    for limit in (value for value in vars(limits).values() if isinstance(value, limits.Limit)):
        amount = f"{limit.most >> 20} MiB" if limit.what.startswith("bytes") else f"{limit.most:,}"
        assert f"| {limit.what} | {amount} |" in page
        assert any(trial.limit is limit for trial in TRIALS)


@pytest.mark.parametrize("name", ["TABLE_BYTES", "TABLE_ROWS", "TABLE_COLUMNS", "CONTROL_BYTES", "CONTROL_MARKS"])
def test_texts_are_read_up_to_their_limit(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    limit = getattr(limits, name)
    monkeypatch.setattr(text_table if "TABLE" in name else control_points, name, replace(limit, most=120))
    for trial in (trial for trial in TRIALS if trial.limit is limit):
        path = tmp_path / f"input{trial.suffix}"
        trial.write(path, 120 // trial.per_item)
        assert trial.read(str(path))
        trial.write(path, 126 // trial.per_item)
        with pytest.raises(InputError, match=f"more than 120 {limit.what}"):
            trial.read(str(path))
