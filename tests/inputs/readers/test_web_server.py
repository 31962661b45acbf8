"""Inputs that lie on a plain web server."""

import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pyarrow.parquet as pq
import pytest

from tests.support.flights import epitransfer


@pytest.mark.slow
def test_photos_on_a_web_server_give_the_same_frames(small_flight, tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")

    def ingest(photos, run):
        done = epitransfer("run", "--photos", photos, "--out", run, "--to", "ingest")
        assert done.returncode == 0, done.stderr
        return pq.read_table(run / "frames.parquet", columns=["frame_id", "latitude_deg", "yaw_deg"]).to_pylist()

    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=small_flight)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            served = ingest(f"http://127.0.0.1:{server.server_port}/photos/", tmp_path / "served")
        finally:
            server.shutdown()
    assert len(served) == 6
    assert served == ingest(small_flight / "photos", tmp_path / "local")
