"""A local server that speaks the part of S3's protocol that reading needs, and can fail now and then."""

from __future__ import annotations

import hashlib
import threading
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qs, quote, unquote, urlsplit
from xml.sax.saxutils import escape

from tests.support.servers.weight_server import running

# Keys per answer to a listing; S3 has 1000.
_PAGE = 4


@dataclass
class Storage:
    """A bucket, and what was asked of it."""

    files: dict[str, bytes]  # content by key
    fail_every: int = 0  # every so many requests, one fails; 0 for none
    breaks_off: str = "-"  # downloads of keys with this suffix never come to their end
    environment: Mapping[str, str] = field(default_factory=dict)  # variables that lead clients to it
    fetched: Counter[str] = field(default_factory=Counter)  # complete downloads by key
    sent_bytes: int = 0
    requests: int = 0
    failed: int = 0
    lock: threading.Lock = field(default_factory=threading.Lock)

    def count_request(self) -> str:
        """How this request fails: not, with an error, or with half an answer."""
        with self.lock:
            self.requests += 1
            if not self.fail_every or self.requests % self.fail_every:
                return ""
            self.failed += 1
            return "error" if self.failed % 2 else "half"

    def count_answer(self, key: str, n_bytes: int) -> None:
        """Counts what was sent; `key` is empty unless a whole file was."""
        with self.lock:
            self.sent_bytes += n_bytes
            self.fetched.update([key] if key else [])


def _listing(storage: Storage, query: Mapping[str, list[str]]) -> str:
    prefix, start = query.get("prefix", [""])[0], query.get("continuation-token", [""])[0]
    delimiter = query.get("delimiter", [""])[0]
    keys = sorted(key for key in storage.files if key.startswith(prefix) and key > start)
    folders = set()
    if delimiter:
        deeper = {key: key[len(prefix) :].partition(delimiter) for key in keys}
        folders = {prefix + first + delimiter for first, found, _ in deeper.values() if found}
        keys = [key for key, (_, found, _) in deeper.items() if not found]
    page, more = keys[:_PAGE], keys[_PAGE:]
    rows = "".join(
        f"<Contents><Key>{quote(key)}</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified>"
        f'<ETag>"{hashlib.md5(storage.files[key]).hexdigest()}"</ETag><Size>{len(storage.files[key])}</Size>'  # noqa: S324
        "<StorageClass>STANDARD</StorageClass></Contents>"
        for key in page
    )
    rows += "".join(f"<CommonPrefixes><Prefix>{quote(name)}</Prefix></CommonPrefixes>" for name in sorted(folders))
    token = f"<NextContinuationToken>{escape(page[-1])}</NextContinuationToken>" if more else ""
    return (
        '<?xml version="1.0" encoding="UTF-8"?><ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'
        f"<EncodingType>url</EncodingType><KeyCount>{len(page)}</KeyCount><IsTruncated>{str(bool(more)).lower()}"
        f"</IsTruncated>{token}{rows}</ListBucketResult>"
    )


def _wanted_bytes(header: str, size: int) -> tuple[int, int]:
    """First and last byte of a range such as "bytes=0-99"; the whole file without one."""
    first, _, last = header.removeprefix("bytes=").partition("-")
    return int(first or 0), int(last or size - 1)


def _handler(storage: Storage) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_HEAD(self) -> None:
            self.do_GET()

        def do_GET(self) -> None:
            failure, address = storage.count_request(), urlsplit(self.path)
            key = unquote(address.path.lstrip("/").partition("/")[2])
            if failure == "error":
                self.answer(503, b"<Error><Code>SlowDown</Code></Error>")
            elif not key:
                self.answer(200, _listing(storage, parse_qs(address.query)).encode())
            elif (data := storage.files.get(key)) is None:
                self.answer(404, b"<Error><Code>NoSuchKey</Code></Error>")
            else:
                self.answer(200, data, key, cut=bool(failure) or key.endswith(storage.breaks_off))

        def answer(self, status: int, data: bytes, key: str = "", *, cut: bool = False) -> None:
            first, last = _wanted_bytes(self.headers.get("Range", ""), len(data))
            partial = status == 200 and (first, last) != (0, len(data) - 1)
            self.send_response(206 if partial else status)
            if partial:
                self.send_header("Content-Range", f"bytes {first}-{last}/{len(data)}")
                data = data[first : last + 1]
            self.send_header("Content-Length", str(len(data)))
            self.send_header("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
            self.send_header("ETag", f'"{hashlib.md5(data).hexdigest()}"')  # noqa: S324 - as S3 does
            self.end_headers()
            if self.command == "HEAD":
                return
            data = data[: len(data) // 2] if cut else data
            self.wfile.write(data)
            storage.count_answer("" if cut else key, len(data))
            self.close_connection = cut

        def log_message(self, *_: object) -> None:
            """Says nothing."""

    return Handler


@contextmanager
def storage_with(files: dict[str, bytes], fail_every: int = 0) -> Iterator[Storage]:
    """Serves a bucket for as long as the block runs."""
    storage = Storage(files, fail_every)
    with running(_handler(storage)) as address:
        storage.environment = {
            "AWS_ENDPOINT_URL": address,
            "AWS_ACCESS_KEY_ID": "key",
            "AWS_SECRET_ACCESS_KEY": "secret",
            "AWS_DEFAULT_REGION": "us-east-1",
        }
        yield storage
