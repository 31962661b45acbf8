"""Hides a warning of a library during a call, also while other threads do the same."""

from __future__ import annotations

import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager

# Python keeps one list of filters for all threads, and `catch_warnings` puts back the one that it found.
_CHANGING = threading.RLock()


@contextmanager
def ignore_warnings(category: type[Warning]) -> Iterator[None]:
    """Other threads that ignore warnings wait during the `with` block, so keep it short."""
    with _CHANGING, warnings.catch_warnings(action="ignore", category=category):
        yield
