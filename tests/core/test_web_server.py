"""Inputs on a web server that fails now and then, or always."""

from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler

import pytest

from epitransfer.pipeline.core.errors import InputError, ResourceError
from epitransfer.pipeline.core.files import storage
from epitransfer.pipeline.core.files.digests import digest_remote
from epitransfer.pipeline.inputs.images.reading import read_file
from epitransfer.pipeline.inputs.readers.files import find_files, find_images
from tests.support.servers.weight_server import running

pytest.importorskip("aiohttp")
Site = tuple[str, list[int]]
CALLS: dict[str, Callable[[str], object]] = {
    "folder": lambda url: find_images(f"{url}/photos/"),
    "file": lambda url: find_files(f"{url}/photos/a.jpg", ()),
    "digest": lambda url: digest_remote(f"{url}/photos/a.jpg"),
    "read": lambda url: read_file(f"{url}/photos/a.jpg"),
}


@pytest.fixture
def site(monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    """The address of a server, and the statuses of its next answers."""
    statuses: list[int] = []
    pages = {"/photos/": b'<a href="a.jpg">a</a>', "/photos/a.jpg": b"pixels"}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(statuses.pop(0) if statuses else 200 if self.path in pages else 404)
            self.send_header("Content-Length", str(len(body := pages.get(self.path, b""))))
            self.send_header("ETag", "1")
            self.end_headers()
            self.wfile.write(body if self.command == "GET" else b"")

        do_HEAD = do_GET  # noqa: N815

        def log_message(self, *_: object) -> None:
            """Says nothing."""

    monkeypatch.setattr(storage, "_FIRST_PAUSE_S", 0.0)
    with running(Handler) as url:
        yield url, statuses


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("answers", [[503], [503, 429], [200, 503, 503]], ids=str)
def test_a_short_failure_changes_nothing(site: Site, call: str, answers: list[int]) -> None:
    url, statuses = site
    expected = CALLS[call](url)
    statuses += answers
    assert CALLS[call](url) == expected


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("status", [403, 503])
def test_a_lasting_failure_shows_its_cause(site: Site, call: str, status: int) -> None:
    url, statuses = site
    statuses += [status] * 99
    with pytest.raises(ResourceError, match=rf"(?s)E-FILE-05.*found +{status}"):
        CALLS[call](url)


def test_a_missing_file_is_called_missing(site: Site) -> None:
    with pytest.raises(InputError, match="no such file"):
        find_images(f"{site[0]}/b.jpg")
