"""Drives a headless Chromium."""

from __future__ import annotations

import base64
import fcntl
import json
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

WIDTH_PX, HEIGHT_PX = 1280, 900
# A software renderer on a busy machine is slow, and nobody waits for it but this check.
_PATIENCE_S = 120.0
_INERT = ("file:", "data:", "blob:", "about:")


def chromium() -> str | None:
    """The browser's program, None if this machine has none."""
    return shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")


class Tab:
    """A tab of a browser that is spoken to through a pipe (Chrome DevTools Protocol).

    Args:
        send: Where commands go.
        receive: Where answers and events come from.
    """

    def __init__(self, send: int, receive: int) -> None:
        self._send, self._receive = send, receive
        self._rest, self._number, self._session = b"", 0, None
        self.events: list[dict[str, Any]] = []
        target = self.ask("Target.createTarget", url="about:blank")["targetId"]
        self._session = self.ask("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ("Page", "Runtime", "Log", "Network"):
            self.ask(f"{domain}.enable")

    def ask(self, method: str, **parameters: Any) -> dict[str, Any]:
        """Sends a command and waits for its answer; events that come meanwhile are kept."""
        self._number += 1
        said: dict[str, Any] = {"id": self._number, "method": method, "params": parameters}
        if self._session:
            said["sessionId"] = self._session
        os.write(self._send, json.dumps(said).encode() + b"\0")
        while True:
            heard = self._next()
            if heard.get("id") == self._number:
                if "error" in heard:
                    raise RuntimeError(f"{method}: {heard['error']}")
                return heard["result"]
            self.events.append(heard)
            if heard.get("method") == "Page.javascriptDialogOpening":
                # A page with unsaved work asks before it is left.
                leave = {"id": 0, "method": "Page.handleJavaScriptDialog", "params": {"accept": True}}
                os.write(self._send, json.dumps(leave | {"sessionId": self._session}).encode() + b"\0")

    def value(self, expression: str) -> Any:
        """What an expression of the page gives."""
        found = self.ask("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in found:
            raise RuntimeError(f"{expression}: {found['exceptionDetails']}")
        return found["result"].get("value")

    def wait_for(self, expression: str) -> None:
        """Waits until an expression of the page is true."""
        end = time.monotonic() + _PATIENCE_S
        while not self.value(expression):
            if time.monotonic() > end:
                raise TimeoutError(expression)
            time.sleep(0.1)

    def picture(self, path: Path, *, whole: bool) -> None:
        """Writes a screenshot of what is in view, or of the whole page."""
        found = self.ask("Page.captureScreenshot", format="png", captureBeyondViewport=whole)
        path.write_bytes(base64.b64decode(found["data"]))

    def _next(self) -> dict[str, Any]:
        while b"\0" not in self._rest:
            some = os.read(self._receive, 1 << 20)
            if not some:
                raise RuntimeError("the browser has ended")
            self._rest += some
        text, _, self._rest = self._rest.partition(b"\0")
        found: dict[str, Any] = json.loads(text)
        return found


@contextmanager
def opened(program: str, density: float = 1.0) -> Iterator[Tab]:
    """A tab of a browser of its own, which ends with it.

    `density` is the pixel ratio of its screen. If a page only emulates a higher one, screenshots may lack some tiles.
    """
    to_read, send = os.pipe()
    receive, to_write = os.pipe()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile, Path(os.devnull).open("w") as nowhere:
        command = [
            program, "--headless=new", "--no-sandbox", "--enable-unsafe-swiftshader", "--remote-debugging-pipe",
            "--no-first-run", "--hide-scrollbars", f"--window-size={WIDTH_PX},{HEIGHT_PX}",
            f"--user-data-dir={profile}", "--disable-background-networking", "--disable-component-update",
            "--disable-sync", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            f"--force-device-scale-factor={density}",
        ]  # fmt: skip
        # The browser reads commands from descriptor 3 and writes answers to 4; ours may have these numbers themselves.
        high = [fcntl.fcntl(one, fcntl.F_DUPFD, 100) for one in (to_read, to_write, nowhere.fileno())]
        actions = [(os.POSIX_SPAWN_DUP2, *ends) for ends in zip(high, (3, 4, 2), strict=True)]
        process = os.posix_spawn(program, command, os.environ, file_actions=actions)
        for one in (*high, to_read, to_write):
            os.close(one)
        try:
            yield Tab(send, receive)
        finally:
            os.kill(process, signal.SIGTERM)
            os.waitpid(process, 0)
            os.close(send)
            os.close(receive)


def errors(events: list[dict[str, Any]]) -> list[str]:
    """What the console showed as an error, and exceptions nobody caught."""
    found = []
    for event in events:
        told = event.get("params", {})
        if event.get("method") == "Runtime.exceptionThrown":
            found.append(str(told["exceptionDetails"].get("exception", {}).get("description", told)))
        if event.get("method") == "Runtime.consoleAPICalled" and told["type"] in {"error", "assert"}:
            found.append(" ".join(str(one.get("value", one.get("description"))) for one in told["args"]))
        if event.get("method") == "Log.entryAdded" and told["entry"]["level"] == "error":
            found.append(told["entry"]["text"])
    return found


def requests(events: list[dict[str, Any]]) -> list[str]:
    """Addresses that the page asked the network for."""
    asked = [e["params"]["request"]["url"] for e in events if e.get("method") == "Network.requestWillBeSent"]
    return [url for url in asked if not url.startswith(_INERT)]
