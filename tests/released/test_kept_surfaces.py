"""The surface in a cache, as programs of a798512 open it."""

import shutil
from pathlib import Path

import numpy as np
import pytest

from pipeline.engine.work import Work
from pipeline.rasters import surface as surface_module
from pipeline.rasters.grid import Grid
from tests.support.scenes.terrain_scenes import CORNER, write_heights

XY = np.mgrid[-15.9:16:0.2, -11.9:12:0.2].reshape(2, -1).T
PLACE = Grid.covering(np.tile(CORNER + np.array([5.0, 0.0]), 2), 0.2)


@pytest.mark.costly
def test_a_surface_is_computed_once_and_survives_its_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    points, calls = write_heights(tmp_path / "points", XY[::7], XY[::7, 0]), []
    for name in ("_compute_tile", "build_overview"):
        real = getattr(surface_module, name)
        monkeypatch.setattr(surface_module, name, lambda *given, real=real: calls.append(real) or real(*given))

    def computed(digest: str = "a", cell: float | None = None, cache: str = "cache") -> int:
        calls.clear()
        found = surface_module.Surface.open(
            points, work := Work(), surface_module.SurfaceSource(tmp_path / cache, digest)
        ).with_cell(cell)
        found.prepare(work)
        np.testing.assert_allclose(found.read(PLACE).height_m, 5.0, atol=0.5)
        return len(calls)

    assert [computed(), computed(), computed(cell=1.0), computed(cell=1.0), computed("b")] == [2, 0, 1, 0, 2]
    for file in (tmp_path / "cache").glob("*/*/*"):
        file.write_bytes(file.read_bytes()[:-5])
    assert [computed(), computed()] == [2, 0]
    for digest in "cdefg":
        computed(digest)
    assert len(list((tmp_path / "cache/surfaces").iterdir())) == 4
    shutil.rmtree(tmp_path / "cache")
    (tmp_path / "cache").write_text("no folder can be made here")
    assert computed() == 2
