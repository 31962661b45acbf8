"""A local server of files that can cut connections and answer other things."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@dataclass
class Served:
    """What the server gives, and what it was asked."""

    files: dict[str, bytes] = field(default_factory=dict)  # content by path
    cut_after: int | None = None  # bytes after which it cuts the next connection
    status: int = 200
    location: str = ""  # where it redirects to
    asked: list[str] = field(default_factory=list)  # path of each request
    url: str = ""


def _handler(served: Served) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            served.asked.append(self.path)
            if served.location:
                self.send_response(302)
                self.send_header("Location", served.location)
                self.end_headers()
                return
            if served.status != 200 or self.path not in served.files:
                self.send_error(served.status if served.status != 200 else 404)
                return
            data = served.files[self.path]
            self.send_response(200)
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            end, served.cut_after = served.cut_after, None
            self.wfile.write(data[:end])

        def log_message(self, *_: object) -> None:
            """Says nothing."""

    return Handler


@contextmanager
def serving(files: dict[str, bytes]) -> Iterator[Served]:
    """Serves files for as long as the block runs."""
    served = Served(files)
    with running(_handler(served)) as served.url:
        yield served


@contextmanager
def running(handler: type[BaseHTTPRequestHandler]) -> Iterator[str]:
    """The address of a local server, for as long as the block runs."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True)
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}"
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
