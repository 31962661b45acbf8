"""No export replaces a file of the user that no message has named before."""

import random
import re

import pytest

from tests.support.flights import copied, epitransfer, tree

MINE = b"my own file"
EXPORTS = {
    "site": ("--product", "webmap", "--cell", 0.2),
    "model.colmap": (),
    "North pit.obj": ("--cell", 0.5),
    "tiles.json": ("--cell", 0.5),
    "map.tif": ("--product", "orthophoto", "--cell", 0.2),
    "heights.tif": (),
    "points.csv": (),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", EXPORTS)
@pytest.mark.shares_stages
def test_a_file_at_each_name_of_an_export_stays_or_was_named(small_run, tmp_path, name):
    run = copied(small_run, tmp_path / "run")

    def export(folder, *more):
        folder.mkdir(exist_ok=True)
        return epitransfer("export", run, "--to", folder / name, "--jobs", 1, *EXPORTS[name], *more)

    assert export(tmp_path / "first").returncode == 0
    names = sorted(one for one in tree(tmp_path / "first") if (tmp_path / "first" / one).is_file())
    # All at once, all that are known only after the work, and a drawn half.
    late = [one for one in names if not one.endswith((name, "index.html", "report.pdf", ".bin"))]
    choices = [names, late, random.Random(69).sample(names, (len(names) + 1) // 2)]  # noqa: S311
    for number, mine in enumerate(filter(None, choices)):
        folder = tmp_path / str(number)
        for one in mine:
            (folder / one).parent.mkdir(parents=True, exist_ok=True)
            (folder / one).write_bytes(MINE)
        refusal = export(folder).stderr
        assert all(tree(folder)[one] == MINE for one in mine)
        if "add --overwrite" in refusal:
            export(folder, "--overwrite")
        now = tree(folder)
        lost = [one.removeprefix(f"{name}/") for one in mine if now.get(one) != MINE]
        assert [one for one in lost if not re.search(rf"{re.escape(one)}\b", refusal)] == []
        if name in ("site", "model.colmap"):
            # The hint works.
            assert len(lost) == len(mine)
