r"""A day's work on Windows with the installed program. It needs no test tools, so it also runs on a user's machine.

usage: python scenario.py FLIGHT E:\ C:\work

FLIGHT is a folder that `epitransfer example` wrote. The other two are empty folders on different drives.
"""

import json
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import laspy
import numpy as np
import pyarrow.parquet as pq
import pyogrio
import rasterio

import epitransfer

PROGRAM = (sys.executable, "-m", "epitransfer")
EXPORTS = {
    "nuage é.laz": "dense", "nuage é.copc.laz": "dense", "é.parquet": "dense", "é.gpkg": "points",
    "surface é.tif": "surface", "terrain é.tif": "terrain", "ortho é.tif": "orthophoto",
    "Höhen.gpkg": "contours", "Höhen.dxf": "contours",
}  # fmt: skip
# Backslashes in double quotes, as people paste them.
WORKFLOW = """
[ingest]
photos = "{photos}"
logs = "journal de vol é.BIN"
camera = "camera.yaml"
mount = {{ lever_arm_m = [0.12, 0.03, 0.18] }}
geoid = -33.0
crs = "EPSG:32617+5703"
[pair]
[match]
[refine]
[depth]
[fuse]
[report]
"""


def command(*words: object, exit_code: int = 0) -> subprocess.CompletedProcess[str]:
    done = subprocess.run([*PROGRAM, *map(str, words)], capture_output=True, text=True, check=False)
    assert done.returncode == exit_code, f"{words}: exit code {done.returncode}\n{done.stderr}"
    sys.stdout.write(f"ok: {words[0]} {Path(str(words[-1])).name!a}\n")
    return done


def check_killed_run_continues(workflow: Path, out: Path) -> None:
    with subprocess.Popen([*PROGRAM, "run", workflow, "--out", out, "--jobs", "2"]) as first:
        while not list(out.glob(".epitransfer/work/match-*")):
            assert first.poll() is None
            time.sleep(0.05)
        first.kill()
    assert "ingest      up to date" in command("run", "--jobs", 2, "--out", out, "--dense").stderr


def check_score(tiles: Path, out: Path) -> None:
    scores = json.loads(command("score", out, "--set", f"score.lidar={tiles}", "--jobs", 1, "--json").stdout)
    assert scores["metrics"]["methods"]["epitransfer"]["all"]["abs_rel"] < 0.05


def check_open_result_loses_nothing(out: Path) -> None:
    again = ("run", "--out", out, "--jobs", 1, "--from", "pair", "--to", "pair")
    with (out / "pairs.parquet").open("rb") as held:
        before = held.read()
        assert "open in another program" in command(*again, exit_code=6).stderr
    command("report", out)
    assert (out / "pairs.parquet").read_bytes() == before
    assert set(epitransfer.open_run(out).status().values()) == {"fresh"}


def check_exports(out: Path, folder: Path) -> None:
    files = ", ".join(f'{{ to = "{name}", product = "{product}" }}' for name, product in EXPORTS.items())
    command("run", "--set", f"export.files=[{files}]", "--set", f"export.folder={folder}", "--jobs", 1, "--out", out)
    heights = epitransfer.open_run(out).points(dense=True)["z"].to_numpy()
    for name in ("nuage é.laz", "nuage é.copc.laz"):
        assert len(laspy.read(folder / name).points) == len(heights)
    assert pq.read_metadata(folder / "é.parquet").num_rows == len(heights)
    for name in ("surface é.tif", "terrain é.tif"):
        with rasterio.open(folder / name) as raster:
            assert abs(np.nanmedian(raster.read(1)) - np.median(heights)) < 2.0
    with rasterio.open(folder / "ortho é.tif") as raster:
        assert raster.read(masked=True).std() > 5.0
    for name in ("é.gpkg", "Höhen.gpkg", "Höhen.dxf"):
        assert pyogrio.read_info(folder / name, 0, force_feature_count=True)["features"] > 0
    command("export", out, "--to", folder / "é.colmap")
    assert list(folder.glob("é.colmap/points3D.*"))
    with (folder / "é.parquet").open("rb"):
        refused = command("export", out, "--overwrite", "--to", folder / "é.parquet", exit_code=6)
    assert "open in another program" in refused.stderr
    assert not list(folder.glob(".*"))


def check_python(out: Path, folder: Path) -> None:
    with ThreadPoolExecutor() as thread:
        run = thread.submit(epitransfer.run, out=out, last="fuse").result()
    table = run.export(folder / "points é.csv", product="dense")
    assert len(table.read_bytes().splitlines()) == len(run.points(dense=True)) + 1


def main(flight: Path, card: Path, work: Path) -> None:
    assert card.drive != work.drive
    # The code page of western Windows has é and ó, but neither Ł nor ź.
    photos = shutil.copytree(flight / "bare", card / "DCIM" / "Vol d'été Łódź")
    tiles = shutil.copytree(flight / "lidar", card / "Relevé LiDAR")
    shutil.copy(flight / "logs" / "flight.BIN", work / "journal de vol é.BIN")
    shutil.copy(flight / "camera.yaml", work)
    workflow, out = work / "vol été.toml", work / "Résultats Łódź"
    workflow.write_text(WORKFLOW.format(photos=photos), encoding="utf-8-sig")
    command("doctor")
    command("inspect", photos, work / "journal de vol é.BIN")
    check_killed_run_continues(workflow, out)
    check_score(tiles, out)
    check_open_result_loses_nothing(out)
    check_exports(out, card / "Livrés Łódź")
    check_python(out, work)
    sys.stdout.write("passed\n")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
