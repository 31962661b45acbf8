"""The errors shown to users, one class per exit code."""

from __future__ import annotations

import errno
import re
import shlex
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import ClassVar


class EpiTransferError(Exception):
    """Base of all errors that are shown as a message, not as a traceback.

    Args:
        code: Stable identifier, "E-AREA-NN".
        message: The problem, in one line.
        where: File, row or configuration key.
        found: What was found.
        expected: What was expected.
        hint: The command or key that fixes it.
    """

    exit_code: ClassVar[int] = 1

    def __init__(
        self, code: str, message: str, *, where: str = "", found: str = "", expected: str = "", hint: str = ""
    ) -> None:
        # Pickle calls the class with these two arguments, then restores the attributes.
        super().__init__(code, message)
        self.code = code
        self.message = message
        self.where = where
        self.found = found
        self.expected = expected
        self.hint = hint
        self.others: tuple[EpiTransferError, ...] = ()  # further problems that `run_checks` found
        self.report = ""  # the page that shows what the run had done by then

    def __str__(self) -> str:
        texts = [error.describe() for error in (self, *self.others)]
        if self.others:
            texts.append(f"{len(texts)} problems; correct all of them, then run the command again")
        return "\n\n".join(texts) + (f"\n  report   {self.report}" if self.report else "")

    def to_json(self) -> dict[str, str]:
        """The fields of this problem."""
        return {name: getattr(self, name) for name in ("code", "message", "where", "found", "expected", "hint")}

    def describe(self) -> str:
        """The text of this problem, without the others."""
        labels = ("where", "found", "expected", "hint")
        details = [f"  {label:<9}{value}" for label in labels if (value := getattr(self, label))]
        return "\n".join([f"error[{self.code}]: {self.message}", *details])


class UsageError(EpiTransferError):
    """Wrong command line or configuration."""

    exit_code = 2


class InputError(EpiTransferError):
    """An input is unreadable, truncated or has the wrong schema."""

    exit_code = 3


class MissingInformationError(EpiTransferError):
    """The input lacks information that the user must give: frame, height datum, clock or intrinsics."""

    exit_code = 4


class EmptyResultError(EpiTransferError):
    """The input is valid, but gives no result: no pairs, or no overlap with the LiDAR."""

    exit_code = 5


class ResourceError(EpiTransferError):
    """Out of memory, disk, permission or device."""

    exit_code = 6


class MissingDependencyError(EpiTransferError):
    """An optional dependency is not installed; the hint is the command that installs it."""

    exit_code = 7


class TooManyFailuresError(EpiTransferError):
    """The run is complete, but more items failed than max_failed_share allows."""

    exit_code = 8


class UnusableMapError(TooManyFailuresError):
    """The run is complete, but its map is unfit: it is `unusable`, or fails `[accept]`."""


class OutOfDateError(UsageError):
    """An input or a setting has changed since the result was made."""

    exit_code = 9


def invalid_argument(name: str, found: str, expected: str) -> UsageError:
    """The error for an argument of a public function or class."""
    return UsageError("E-API-01", f"invalid {name}", found=found, expected=expected)


def quote(word: object) -> str:
    """A path or another word of a command in a hint, as the shells of this system need it."""
    if sys.platform == "win32":
        return str(word) if re.fullmatch(r"[\w.:/\\-]+", str(word)) else f'"{word}"'
    return shlex.quote(str(word))


# Arrow, numpy, OpenCV and the dynamic loader report this only as text.
OUT_OF_MEMORY = re.compile(
    r"cannot allocate|can't allocate|out of memory|insufficient memory|bad_alloc|malloc of size"
    r"|failed to map segment|can't start new thread",
    re.IGNORECASE,
)


@contextmanager
def memory_hint(hint: str) -> Iterator[None]:
    """Gives its own hint to a lack of memory, here or in a worker."""
    try:
        yield
    except ResourceError as error:
        if error.code in ("E-RES-01", "E-EXEC-01"):
            error.hint = f"{hint}; or use fewer --jobs"
        raise
    except Exception as error:
        if isinstance(error, MemoryError) or OUT_OF_MEMORY.search(str(error)):
            raise ResourceError("E-RES-01", "out of memory", found=str(error).strip(), hint=hint) from error
        raise


def run_checks(*checks: Callable[[], object]) -> None:
    """Runs all checks, then raises one error that lists each problem once. The first one decides the exit code."""
    problems: dict[str, EpiTransferError] = {}
    for check in checks:
        try:
            check()
        except EpiTransferError as error:
            for problem in (error, *error.others):
                problems.setdefault(problem.describe(), problem)
    if problems:
        first, *others = problems.values()
        first.others = tuple(others)
        raise first


@contextmanager
def remote_errors(location: str) -> Iterator[None]:
    """Converts the errors of object storage and web servers, whose drivers have exceptions of their own.

    Missing files and packages, and a full disk here, stay as they are.
    """
    try:
        yield
    except (FileNotFoundError, ImportError, ValueError, MemoryError, EpiTransferError):
        raise
    except Exception as error:
        if isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT}:
            raise
        raise ResourceError(
            "E-FILE-05",
            "the storage refuses access or does not answer",
            where=location,
            found=str(error) or type(error).__name__,
            hint="check the network, and the address and keys of the storage (for s3://, AWS_ENDPOINT_URL, "
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; a public bucket needs no keys)",
        ) from error
