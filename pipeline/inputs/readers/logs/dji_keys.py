"""The keys of DJI's encrypted flight records: fetches them on request, keeps them, and decrypts with them."""

from __future__ import annotations

import json
import os
import struct
from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import asdict
from pathlib import Path

import platformdirs
from pydjirecord import DJILog
from pydjirecord.decoder import record_decode
from pydjirecord.error import ApiError, ApiKeyError, DJILogError
from pydjirecord.keychain import Keychain, KeychainFeaturePoint

from epitransfer.pipeline.core.errors import InputError, MissingInformationError, ResourceError, quote
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.pipeline.core.files.writing import finished_file

DEVELOPER_KEY = "DJI_API_KEY"  # The variable of the environment
_KEY_HINT = (
    f"create an app of the type Open API at developer.dji.com, activate it by the e-mail that follows, and put its "
    f"App Key into the variable {DEVELOPER_KEY}"
)
_NEXT_KEYS = 50  # After this kind of message, the next keychain applies
_SEALED_KEY = 56
_Split = Callable[[int], Iterable[tuple[int, bytes]]]  # The kinds and bodies of all messages from an offset on


def fetch_keys(data: bytes, location: str, split: _Split | None = None) -> Path:
    """Asks DJI's server for the keys of a record, unless they are kept already; returns their file."""
    record, path = _open(data, location, split)
    if _load_keys(path):
        return path
    secret = os.environ.get(DEVELOPER_KEY, "").strip()
    if not (secret and secret.isascii() and secret.isprintable()):
        raise MissingInformationError(
            "E-DJI-08", "DJI gives the keys of a record only to the holder of a developer key", where=DEVELOPER_KEY,
            found="characters that no key has" if secret else "no value", hint=_KEY_HINT,
        )  # fmt: skip
    # The causes are not chained, because they may quote the developer key.
    try:
        # The library's own cache forgets keys after 30 days.
        groups = record.fetch_keychains(secret, cache=False)
    except ApiKeyError:
        raise MissingInformationError(
            "E-DJI-08", "DJI's server refuses the developer key", where=DEVELOPER_KEY, hint=_KEY_HINT
        ) from None
    except (ApiError, ValueError, TypeError, AttributeError) as error:
        raise _server_error(location, str(error).replace(secret, "***")[:200]) from None
    if not _keychains(groups):
        raise _server_error(location, "an answer without keys")
    with finished_file(path) as new:
        new.touch(0o600)
        new.write_text(json.dumps([list(map(asdict, group)) for group in groups]), encoding="utf-8")
    return path


def _server_error(location: str, found: str) -> ResourceError:
    return ResourceError(
        "E-DJI-09", "DJI's server gave no keys", where=location, found=found,
        hint=f"check the network and {DEVELOPER_KEY}, then run the same command again",
    )  # fmt: skip


def decrypt(
    data: bytes,
    split: _Split,
    wanted: Container[int],
    location: str,
    losses: list[str],
) -> Iterator[tuple[int, bytes]]:
    """The kinds and plain bodies of the wanted messages, with the kept keys."""
    known = len(losses)
    record, path = _open(data, location, split)
    # The second pass finds the same damage.
    del losses[known:]
    if not (keychains := _load_keys(path)):
        raise MissingInformationError(
            "E-DJI-04", "the DJI flight record is encrypted, and its keys are not on this machine", where=location,
            found=f"log version {record.version}",
            hint=f"{_KEY_HINT}; then run once: epitransfer dji-keys {quote(location)}",
        )  # fmt: skip
    good = bad = 0
    for kind, body in split(record.prefix.records_offset()):
        if kind == _NEXT_KEYS:
            keychains = keychains[1:] or keychains
        # Each message continues the cipher of the one before, so all are decrypted.
        plain = record_decode(body, kind, record.version, keychains[0])
        # Two bytes frame the cipher. The library removes its padding only if that is valid.
        if kind in wanted and len(plain) < len(body) - 2:
            good += 1
            yield kind, plain
        elif kind in wanted:
            bad += 1
    if bad > good:
        raise InputError(
            "E-DJI-10", "the keys do not fit the DJI flight record", where=location,
            found=f"{bad} of {good + bad} messages cannot be decrypted",
            hint=f"delete {path}, then run: epitransfer dji-keys {quote(location)}",
        )  # fmt: skip
    if bad:
        losses.append(f"{bad} of {good + bad} messages cannot be decrypted and were left out")


def _open(data: bytes, location: str, split: _Split | None) -> tuple[DJILog, Path]:
    """A record, and the file of its keys. That is named by the question to DJI, so the record may be renamed."""
    try:
        record = DJILog.from_bytes(data)
        if split:
            # The library stops looking for keys at the first damage or thumbnail, so it gets only their messages.
            begin = record.prefix.records_offset()
            keys = ((kind, body) for kind, body in split(begin) if kind in {_NEXT_KEYS, _SEALED_KEY})
            framed = (struct.pack("<BH", kind, len(body)) + body + b"\xff" for kind, body in keys)
            record.inner = data[:begin] + b"".join(framed)
        question = record.keychains_request()
    except (DJILogError, EOFError, ValueError, OverflowError, OSError, struct.error) as error:
        raise _damage_error(location, str(error)[:200]) from error
    if not any(question.keychains):
        raise _damage_error(location, "no keys")
    folder = Path(platformdirs.user_data_dir("epitransfer", appauthor=False), "dji_keys")
    return record, folder / f"{digest_json(question.to_dict())}.json"


def _damage_error(location: str, found: str) -> InputError:
    return InputError(
        "E-DJI-11", "the beginning of the encrypted DJI flight record is damaged", where=location, found=found,
        hint="copy it again from the phone or controller",
    )  # fmt: skip


def _load_keys(path: Path) -> list[Keychain]:
    """The keys in a file; none if it is missing or damaged."""
    try:
        return _keychains([[KeychainFeaturePoint(**key) for key in group] for group in json.loads(path.read_bytes())])
    except (FileNotFoundError, ValueError, TypeError):
        return []


def _keychains(groups: list[list[KeychainFeaturePoint]]) -> list[Keychain]:
    """A keychain for each part of a record; none if no key is valid."""
    chains = [Keychain.from_feature_points(group) for group in groups]
    valid = (chain.get(key.feature_point) for chain, group in zip(chains, groups, strict=True) for key in group)
    return chains if any(valid) else []
