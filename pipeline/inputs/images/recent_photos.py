"""Keeps the photos that a process has prepared last, so that its next shard finds them."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any, Generic, TypeVar

_Photo = TypeVar("_Photo")


class RecentPhotos(Generic[_Photo]):
    """Holds at most so many, and lives as long as the job that has it. Another process gets it empty."""

    def __init__(self, most: int) -> None:
        self._most = most
        self._photos: OrderedDict[Hashable, _Photo] = OrderedDict()
        # The threads of a cluster's worker share their job.
        self._lock = threading.Lock()

    def __reduce__(self) -> tuple[Any, ...]:
        return RecentPhotos, (self._most,)

    def get(self, key: Hashable, prepare: Callable[[], _Photo]) -> _Photo:
        """The kept photo, or else a new one."""
        photo = self._photos.get(key)
        if photo is None:
            if self._most == 1:
                # It is too large to have two at once.
                self._photos.clear()
            photo = prepare()
        return self.put(key, photo)

    def put(self, key: Hashable, photo: _Photo) -> _Photo:
        """Keeps a photo as the latest, and returns it."""
        with self._lock:
            self._photos[key] = photo
            self._photos.move_to_end(key)
            while len(self._photos) > self._most:
                self._photos.popitem(last=False)
        return photo
