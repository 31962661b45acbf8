"""`epitransfer grids` against a local server."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from epitransfer.pipeline.core.errors import EpiTransferError
from epitransfer.pipeline.core.geodesy import grids, vertical_datums
from tests.support.flights import epitransfer_process

GRID = vertical_datums._EGM96.read_bytes()
# Content, and how many more bytes are announced. EGM96 stands in for GEOID18.
FILES = {"/us_noaa_g2018u0.tif": (GRID, 0), "/cut.tif": (GRID[:99], 5), "/login.tif": (b"<html>", 0)}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        content, more = FILES.get(self.path, (b"", 0))
        self.send_response(200 if content else 404)
        self.send_header("Content-Length", str(len(content) + more))
        self.end_headers()
        self.wfile.write(content)


@pytest.fixture(autouse=True)
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with HTTPServer(("127.0.0.1", 0), Handler) as serving:
        url = f"http://127.0.0.1:{serving.server_port}"
        monkeypatch.setenv("PROJ_NETWORK_ENDPOINT", url)
        monkeypatch.setenv("PROJ_USER_WRITABLE_DIRECTORY", str(tmp_path))
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        # PROJ has read the environment of this process already.
        monkeypatch.setattr(grids, "get_proj_endpoint", lambda: url)
        monkeypatch.setattr(grids, "grid_folder", lambda: tmp_path)
        threading.Thread(target=serving.serve_forever, args=(0.01,), daemon=True).start()
        yield
        serving.shutdown()


@pytest.mark.slow
def test_the_command_of_the_hint_installs_the_geoid() -> None:
    code = (
        "from epitransfer.pipeline.core.geodesy.vertical_datums import Geoid;"
        "print(Geoid('navd88').undulation(37.5, -78.3))"
    )
    before = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    done = epitransfer_process(*before.stderr.partition("hint     epitransfer ")[2].partition(";")[0].split())
    assert done.returncode == 0, done.stderr
    assert float(subprocess.check_output([sys.executable, "-c", code])) == pytest.approx(-32.9061, abs=0.002)


@pytest.mark.parametrize(
    ("name", "why"), [("cut.tif", "99 of 104"), ("login.tif", "not a grid"), ("a.tif", "no such"), ("egm", "no such")]
)
def test_a_failed_download_leaves_nothing(tmp_path: Path, name: str, why: str) -> None:
    with pytest.raises(EpiTransferError, match=why):
        grids.fetch_grid(name)
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_a_run_takes_no_grid_from_the_network_and_leaves_the_setting_of_its_caller(monkeypatch) -> None:
    """The server has none of these grids, so an operation that asks for one fails."""
    code = """
import pyproj
from epitransfer.pipeline.core.geodesy.local_grids import make_transformer
from epitransfer.pipeline.core.geodesy.enu import EnuFrame
from epitransfer.pipeline.core.geodesy.operations import find_geoid_operation, find_operation

london = EnuFrame(latitude_deg=51.5, longitude_deg=-0.1, height_m=0.0)
shift = find_operation(london, pyproj.CRS(27700))
print(shift, shift.apply(-0.1, 51.5, 0.0, None))
print(find_geoid_operation(london, 5701))
print(make_transformer(27700, 4326).transform(531980.0, 179606.0))
print(pyproj.network.is_network_enabled())
"""
    answers = {}
    for setting in ("OFF", "ON"):
        monkeypatch.setenv("PROJ_NETWORK", setting)
        answers[setting] = subprocess.check_output([sys.executable, "-c", code], text=True)
    assert "missing_grids=('uk_os_OSGM15_GB.tif',)" in answers["OFF"]
    assert answers["ON"] == answers["OFF"].removesuffix("False\n") + "True\n"
