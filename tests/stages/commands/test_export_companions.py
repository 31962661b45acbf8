"""The files beside an export: the run replaces its own, and never those of the user."""

import shutil
from pathlib import Path

import pytest
import rasterio
from pyproj import CRS

from tests.support.flights import copied, epitransfer

NEXT_ZONE, IN_FEET = "EPSG:32618+5703", "EPSG:2284+6360"
ORTHOPHOTO = ("--product", "orthophoto", "--cell", "1")


@pytest.fixture
def run(small_run: Path, tmp_path: Path) -> Path:
    return copied(small_run, tmp_path / "run")


@pytest.fixture
def out(tmp_path: Path) -> Path:
    (tmp_path / "out").mkdir()
    return tmp_path / "out"


def export(run: Path, to: Path, *options: str, code: int = 0) -> str:
    done = epitransfer("export", run, "--to", to, "--overwrite", *options)
    assert done.returncode == code, done.stderr
    return done.stderr


def run_workflow(run: Path, crs: str, *names: str):
    files = ", ".join(f'{{to="{name}", crs="{crs}"}}' for name in names)
    return epitransfer("run", "--out", run, "--set", f"export.files=[{files}]")


def epsg(path: Path) -> int:
    return CRS.from_wkt(path.read_text()).sub_crs_list[0].to_epsg()


def names(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir()}


@pytest.mark.slow
def test_crs_and_style_follow_their_exports(run: Path, out: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("a.csv", "a.tif"):
        export(run, out / name)
    # Neither the place of the run nor the spelling of the path matters.
    run = run.rename(run.with_name("moved"))
    monkeypatch.chdir(out)
    for name in ("a.csv", "a.tif"):
        export(run, Path("..", "out", name), "--crs", IN_FEET)
    assert epsg(out / "a.prj") == 2284
    assert ' m"' not in (out / "a.qml").read_text()
    assert names(out) == {"a.csv", "a.prj", "a.verdict.json", "a.tif", "a.qml"}


@pytest.mark.slow
def test_another_product_removes_what_it_does_not_have(run: Path, out: Path) -> None:
    export(run, out / "a.tif")
    export(run, out / "a.tif", *ORTHOPHOTO)
    assert names(out) == {"a.tif", "a.sigma.tif"}
    export(run, out / "a.tif")
    assert names(out) == {"a.tif", "a.qml"}


@pytest.mark.slow
def test_a_changed_style_stays_with_a_note(run: Path, out: Path) -> None:
    export(run, out / "a.tif")
    (out / "a.qml").write_text("mine")
    for options in (("--crs", IN_FEET), ORTHOPHOTO):
        assert "a.qml was kept" in export(run, out / "a.tif", *options)
        assert (out / "a.qml").read_text() == "mine"


@pytest.mark.slow
def test_a_changed_crs_stops_the_export(run: Path, out: Path) -> None:
    export(run, out / "a.csv")
    (out / "a.prj").write_text("mine")
    before = (out / "a.csv").read_bytes()
    assert "E-EXPORT-05" in export(run, out / "a.csv", "--crs", NEXT_ZONE, code=2)
    assert ((out / "a.prj").read_text(), (out / "a.csv").read_bytes()) == ("mine", before)


@pytest.mark.slow
def test_a_copy_that_the_user_made_does_not_become_ours(run: Path, out: Path) -> None:
    export(run, out / "a.csv")
    shutil.copy(out / "a.prj", out / "b.prj")
    export(run, out / "b.csv")
    assert "E-EXPORT-05" in export(run, out / "b.csv", "--crs", NEXT_ZONE, code=2)


@pytest.mark.slow
def test_changed_sigmas_stay_though_they_have_our_tags(run: Path, out: Path) -> None:
    export(run, out / "a.tif", *ORTHOPHOTO)
    with rasterio.open(out / "a.sigma.tif", "r+", IGNORE_COG_LAYOUT_BREAK="YES") as file:
        file.update_tags(checked="yes")
    before = (out / "a.sigma.tif").read_bytes()
    assert "E-EXPORT-05" in export(run, out / "a.tif", *ORTHOPHOTO, code=2)
    export(run, out / "a.tif")
    assert (out / "a.sigma.tif").read_bytes() == before


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["", "[]", '{"a": 1, "b": {"companions": 2}}'])
def test_an_orthophoto_without_a_record_can_be_replaced(run: Path, out: Path, damage: str) -> None:
    export(run, out / "a.tif", *ORTHOPHOTO)
    (run / ".epitransfer" / "exports.json").write_text(damage)
    export(run, out / "a.tif", *ORTHOPHOTO, "--crs", NEXT_ZONE)
    with rasterio.open(out / "a.sigma.tif") as file:
        assert "18N" in file.crs.to_wkt()


def test_a_run_that_cannot_keep_the_record_is_still_exported(run: Path, out: Path) -> None:
    (run / ".epitransfer" / "exports.json").mkdir()
    export(run, out / "a.csv")
    assert names(out) == {"a.csv", "a.prj", "a.verdict.json"}


@pytest.mark.costly
def test_a_crs_that_another_file_uses_stays(run: Path, out: Path) -> None:
    for name in ("a.csv", "a.dxf"):
        export(run, out / name)
    assert "a.dxf also uses a.prj" in export(run, out / "a.csv", "--crs", NEXT_ZONE, code=2)
    assert epsg(out / "a.prj") == 32617
    (out / "a.dxf").unlink()
    export(run, out / "a.csv", "--crs", NEXT_ZONE)
    assert epsg(out / "a.prj") == 32618


@pytest.mark.slow
@pytest.mark.parametrize("files", [("a.csv",), ("a.csv", "a.dxf")])
def test_a_workflow_changes_the_crs(run: Path, files: tuple[str, ...]) -> None:
    for crs, code in ((IN_FEET, 2284), (NEXT_ZONE, 32618)):
        done = run_workflow(run, crs, *files)
        assert done.returncode == 0, done.stderr
        assert epsg(run / "exports" / "a.prj") == code


def test_a_workflow_does_not_replace_what_the_command_wrote(run: Path) -> None:
    (run / "exports").mkdir()
    export(run, run / "exports" / "a.csv")
    assert "E-EXPORT-04" in run_workflow(run, NEXT_ZONE, "a.csv").stderr
