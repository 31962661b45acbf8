"""Finds and checks the weight files of networks."""

from __future__ import annotations

import hashlib
import io
import os
import pickle
import re
import struct
import tempfile
import warnings
import zipfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import platformdirs

from epitransfer.pipeline.core.errors import InputError, MissingDependencyError, ResourceError
from epitransfer.pipeline.core.files.digests import digest_file

# Each matcher needs one of these networks; in order of preference.
NETWORKS_BY_MATCHER = {"xfeat": ("xfeat",), "raft": ("raft-small", "raft-large")}


@dataclass(frozen=True, slots=True)
class KnownWeights:
    """A published weights file."""

    network: str  # "xfeat", "raft-small" or "raft-large"
    file: str
    sha256: str
    size_bytes: int | None  # None if unknown
    licence: str
    source: str
    url: str | None = None  # address of the file or of its archive; None without a download
    member: str | None = None  # name in the archive; None if the address is the file's own
    archive_sha256: str | None = None  # None without an archive
    note: str = ""


_XFEAT = "https://github.com/verlab/accelerated_features/raw/main/weights/"
_RAFT = "https://dl.dropboxusercontent.com/s/4j4z58wuv8o0mfz/models.zip"
_RAFT_SHA256 = "4be6101b271f58ec49866da5cf609fd17e86e9cae2483f70630ef4a295dc66bd"
_XFEAT_SOURCE = "XFeat's authors (verlab/accelerated_features)"
_RAFT_SOURCE = "RAFT's authors (princeton-vl/RAFT, download_models.sh)"


def _raft(network: str, file: str, sha256: str, size_bytes: int | None, note: str) -> KnownWeights:
    return KnownWeights(
        network, file, sha256, size_bytes, "BSD-3-Clause", _RAFT_SOURCE,
        _RAFT, f"models/{file}", _RAFT_SHA256, note,
    )  # fmt: skip


# In order of preference within a network. The publishers give no checksums: these are the ones that other projects
# pin for the same files; for the small RAFT and the converted files they were computed from the files.
KNOWN: tuple[KnownWeights, ...] = (
    KnownWeights(
        "xfeat",
        "xfeat.pt",
        "0f5187fd7bedd26c7fe6acc9685444493a165a35ecc087b33c2db3627f3ea10b",
        6247949,
        "Apache-2.0",
        _XFEAT_SOURCE,
        _XFEAT + "xfeat.pt",
    ),
    KnownWeights(
        "xfeat",
        "xfeat_kornia.safetensors",
        "080a122eb82d65ebc4e196c96b7e076a0020eebf6c923af732ef50bf9bf35d96",
        6218080,
        "Apache-2.0",
        "converted from an ONNX export of XFeat's weights",
        note="normalisation folded into the convolutions: the same function when evaluated, not to be trained on",
    ),
    _raft(
        "raft-small",
        "raft-small.pth",
        "c7d41b9cc88442bb8aa911dbb33086dac55a226394b142937ff22d5578717332",
        3984814,
        "1 million parameters",
    ),
    _raft(
        "raft-large",
        "raft-things.pth",
        "fcfa4125d6418f4de95d84aec20a3c5f4e205101715a79f193243c186ac9a7e1",
        21108000,
        "5.3 million parameters; trained on FlyingChairs and FlyingThings3D",
    ),
    _raft(
        "raft-large",
        "raft-sintel.pth",
        "90630d2e7d488a0d3ccb5e8194524850c4c05c732ea4ff99799822c7fa5c5cbf",
        None,
        "then trained on Sintel",
    ),
    _raft(
        "raft-large",
        "raft-kitti.pth",
        "b9d170362415e1a27bd8402ee966a3ddf0d60df9b2df2c0b4949f5ced490a9e6",
        None,
        "then trained on KITTI",
    ),
    _raft(
        "raft-large",
        "raft-chairs.pth",
        "c6c75465cf995d137f89ca2e2d08594ed390befbb8859f7f65c48bcc8feb0fd7",
        None,
        "trained on FlyingChairs only",
    ),
)


def matchers_using(network: str) -> list[str]:
    """The matchers that need or can use a network."""
    return [matcher for matcher, networks in NETWORKS_BY_MATCHER.items() if network in networks]


if TYPE_CHECKING:
    import torch

ENVIRONMENT_VARIABLE = "EPITRANSFER_WEIGHTS"
CONFIG_KEY = "match.weights"
_CHECKSUM_SEPARATOR = "#sha256="
# The name of a user's own file must contain one of these.
_FAMILIES = ("raft", "xfeat")
# Errors that unpickling a damaged file can raise.
_DAMAGED = (
    pickle.UnpicklingError, RuntimeError, EOFError, LookupError, ValueError, TypeError, AttributeError, AssertionError,
    ArithmeticError, struct.error,
)  # fmt: skip

Configured = str | Sequence[str]


@dataclass(frozen=True, slots=True)
class WeightsLocation:
    """A folder or file in which to look for weights."""

    path: Path
    origin: str  # "match.weights", "$EPITRANSFER_WEIGHTS" or "cache"
    sha256: str = ""  # checksum given by the user; "" without one

    def __str__(self) -> str:
        return f"{self.path} ({self.origin}{'' if self.path.exists() else ', absent'})"


@dataclass(frozen=True, slots=True)
class WeightsFile:
    """A weights file that is not loaded yet."""

    path: Path
    network: str  # "" if unknown
    sha256: str  # expected checksum; "" if unknown
    known: KnownWeights | None  # the published file it should be; None for a user's own file


def cache_folder() -> Path:
    """The user's folder of downloaded weights."""
    return Path(platformdirs.user_cache_dir("epitransfer", appauthor=False)) / "weights"


def weights_locations(configured: Configured = ()) -> list[WeightsLocation]:
    """Where to look for weights: first the configuration, then the environment, then the user's cache.

    `match.weights` names folders, files, or `FILE#sha256=HEX` for the user's own files.
    """
    texts = (configured,) if isinstance(configured, str) else tuple(configured)
    named = [_configured_place(text) for text in texts if text]
    folders = [folder for folder in os.environ.get(ENVIRONMENT_VARIABLE, "").split(os.pathsep) if folder]
    named += [WeightsLocation(Path(folder).expanduser(), f"${ENVIRONMENT_VARIABLE}") for folder in folders]
    # A batch job may have no home folder.
    with suppress(RuntimeError):
        named.append(WeightsLocation(cache_folder(), "cache"))
    return named


def _configured_place(text: str) -> WeightsLocation:
    path, marked, digest = text.partition(_CHECKSUM_SEPARATOR)
    if marked and not re.fullmatch(r"[0-9a-fA-F]{64}", digest):
        raise InputError(
            "E-WEIGHTS-05",
            "this is not a valid SHA-256 checksum",
            where=f"{CONFIG_KEY}={text}",
            found=f"{len(digest)} characters",
            expected="64 characters, only 0 to 9 and a to f",
        )
    if marked and Path(path).expanduser().is_dir():
        raise InputError(
            "E-WEIGHTS-05",
            "a folder cannot have a checksum",
            where=f"{CONFIG_KEY}={text}",
            expected="FILE#sha256=HEX, or a folder without a checksum",
            hint="name the file, or remove the checksum: known files in a folder are always checked",
        )
    return WeightsLocation(Path(path).expanduser(), CONFIG_KEY, digest.lower())


def find_weights(networks: str | Sequence[str], configured: Configured = ()) -> WeightsFile:
    """Finds the weights file of a network, or of the first of several alternatives.

    A configured file may have any name; if the name contains no network, the file counts for each one.
    """
    wanted = (networks,) if isinstance(networks, str) else tuple(networks)
    places = weights_locations(configured)
    for place in places:
        if place.origin == CONFIG_KEY and not place.path.exists():
            raise missing_file_error(place.path, where=CONFIG_KEY)
        for found in _find_in_location(place, wanted):
            if not found.sha256:
                raise _unknown_origin_error(found, digest_file(found.path))
            return found
    files = [known for known in KNOWN if known.network in wanted]
    fetchable = [known.network for known in files if known.url]
    by_hand = f"put {files[0].file if files else 'the file'} into {places[-1].path}"
    raise MissingDependencyError(
        "E-WEIGHTS-01",
        f"the neural network {' or '.join(wanted)} is not installed",
        found="none in " + ", ".join(map(str, places)),
        expected=" or ".join(known.file for known in files),
        hint=(f"epitransfer models fetch {fetchable[0]}" if fetchable else by_hand)
        + f"; if you have the file already, set its folder: --set {CONFIG_KEY}=FOLDER",
    )


def all_weights() -> list[WeightsFile]:
    """Every known file in every location."""
    networks = tuple(known.network for known in KNOWN)
    return [found for place in weights_locations() for found in _find_in_location(place, networks)]


def identify_weights(path: Path, sha256: str = "") -> WeightsFile:
    """Identifies a file by its name, else by its checksum."""
    known = next((known for known in KNOWN if known.file == path.name), None)
    if known is None and not sha256:
        digest = digest_file(path)
        known = next((known for known in KNOWN if known.sha256 == digest), None)
    network = known.network if known else ""
    if known is None or (sha256 and sha256 != known.sha256):
        return WeightsFile(path, network, sha256, None)
    return WeightsFile(path, network, known.sha256, known)


def _find_in_location(place: WeightsLocation, wanted: tuple[str, ...]) -> Iterator[WeightsFile]:
    if place.path.is_file():
        found = identify_weights(place.path, place.sha256)
        if found.network in wanted:
            yield found
        elif not found.network and (serves := _compatible_networks(place.path.name, wanted)):
            yield WeightsFile(found.path, serves[0] if len(serves) == 1 else "", found.sha256, None)
        return
    for known in KNOWN:
        path = place.path / known.file
        if known.network in wanted and path.is_file():
            yield WeightsFile(path, known.network, known.sha256, known)


def _compatible_networks(name: str, wanted: tuple[str, ...]) -> tuple[str, ...]:
    family = next((family for family in _FAMILIES if family in name.lower()), "")
    return tuple(network for network in wanted if network.startswith(family))


def missing_file_error(path: Path, *, where: str = "") -> InputError:
    """The error for a configured file that does not exist."""
    return InputError(
        "E-WEIGHTS-05",
        "the neural network file does not exist",
        where=where,
        found=f"no file or folder {path}",
        hint="check the path of this file or folder",
    )


# --- checking and loading ---


def check_weights(found: WeightsFile, data: bytes) -> None:
    """Compares the bytes of a file with its expected checksum."""
    digest = hashlib.sha256(data).hexdigest()
    if not found.sha256:
        raise _unknown_origin_error(found, digest)
    if digest == found.sha256:
        return
    size = found.known.size_bytes if found.known else None
    truncated = size is not None and len(data) < size
    origin = found.known.network if found.known and found.known.url else ""
    again = f"delete it, then download it: epitransfer models fetch {origin}" if origin else "copy it again"
    own = f"; if the file is your own: --set {CONFIG_KEY}={found.path}{_CHECKSUM_SEPARATOR}{digest}"
    raise InputError(
        "E-WEIGHTS-02",
        "the neural network file is truncated" if truncated else "checksum mismatch of the neural network file",
        where=str(found.path),
        found=f"{len(data)} bytes, sha256 {digest}",
        expected=(f"{size} bytes, " if size is not None else "") + f"sha256 {found.sha256}",
        hint=again if truncated else again + own,
    )


def _unknown_origin_error(found: WeightsFile, digest: str) -> InputError:
    return InputError(
        "E-WEIGHTS-06",
        "the file of a neural network is unknown, so it needs a checksum",
        where=str(found.path),
        found=f"sha256 {digest}, not a known file",
        expected="a known file (epitransfer models list), or a checksum in the configuration",
        hint=f"if you trust the file: --set {CONFIG_KEY}={found.path}{_CHECKSUM_SEPARATOR}{digest}",
    )


def load_state(found: WeightsFile) -> dict[str, torch.Tensor]:
    """Loads the tensors of a weights file onto the CPU. Checks its checksum first, and never runs code in it."""
    try:
        data = found.path.read_bytes()
    except (FileNotFoundError, IsADirectoryError) as error:
        raise missing_file_error(found.path) from error
    check_weights(found, data)
    state = _read_safetensors(found.path, data) if found.path.suffix == ".safetensors" else _read_torch(found, data)
    return _named_tensors(found.path, state)


def _read_safetensors(path: Path, data: bytes) -> Any:
    from safetensors import SafetensorError  # noqa: PLC0415 - as torch
    from safetensors.torch import load  # noqa: PLC0415 - as torch

    try:
        return load(data)
    except (SafetensorError, *_DAMAGED) as error:
        raise _unreadable(path, str(error)) from error


def _read_torch(found: WeightsFile, data: bytes) -> Any:
    import torch  # noqa: PLC0415 - takes seconds, and only networks need it

    try:
        with warnings.catch_warnings():
            # They are about pickles of other kinds, which are refused.
            warnings.simplefilter("ignore")
            return torch.load(io.BytesIO(data), map_location="cpu", weights_only=True)
    except _DAMAGED as error:
        text = str(error)
        code = re.search(r"(?i)unsupported (?:global|class)\W+(?:GLOBAL )?([\w.]+)", text)
        problem = f"a call of {code[1]}" if code else f"{type(error).__name__} {text.splitlines()[0] if text else ''}"
        raise _unreadable(found.path, problem, harmful=code is not None) from error


def _unreadable(path: Path, found: str, *, harmful: bool = False) -> InputError:
    return InputError(
        "E-WEIGHTS-03",
        "the neural network file contains program code; the code was not run"
        if harmful
        else "the file does not contain a readable neural network",
        where=str(path),
        found=found[:300].rstrip(". "),
        expected="a .safetensors file, or a PyTorch file (.pt, .pth) with only the trained values of the network",
        hint="delete it, and download the neural network from a source you trust"
        if harmful
        else "download the file again",
    )


def _named_tensors(path: Path, state: Any) -> dict[str, torch.Tensor]:
    import torch  # noqa: PLC0415 - as above

    if not isinstance(state, dict):
        raise _unreadable(path, f"a {type(state).__name__}")
    for name, value in state.items():
        if not (isinstance(name, str) and isinstance(value, torch.Tensor)):
            raise _unreadable(path, f"{name!r} is a {type(value).__name__}")
    if not state:
        raise _unreadable(path, "no tensors")
    return dict(state)


def strict_load(module: torch.nn.Module, state: dict[str, torch.Tensor], found: WeightsFile) -> None:
    """Loads tensors into a network, changed in place, whose parameters must match exactly."""
    try:
        module.load_state_dict(state, strict=True)
    except RuntimeError as error:
        problems = [line.strip() for line in str(error).splitlines()[1:]]
        raise InputError(
            "E-WEIGHTS-04",
            f"the file does not belong to the neural network {found.network or type(module).__name__}",
            where=str(found.path),
            found=" ".join(problems)[:300],
            hint=f"download the right file, and keep its name: it must contain {' or '.join(_FAMILIES)}",
        ) from error


def find_matcher_weights(name: str, configured: str | tuple[str, ...] | None) -> tuple[WeightsFile, ...]:
    """The weights of a matcher, given the value of `match.weights`; empty for a matcher without a network."""
    return (find_weights(NETWORKS_BY_MATCHER[name], configured or ()),) if name in NETWORKS_BY_MATCHER else ()


def fetch_weights(wanted: Sequence[KnownWeights], folder: Path) -> Iterator[tuple[Path, bool]]:
    """Downloads the files that a folder lacks, and checks them; yields each path, and whether it is new."""
    # Slow to import.
    import pooch  # type: ignore[import-untyped]  # noqa: PLC0415
    import requests  # noqa: PLC0415

    pooch.get_logger().setLevel("WARNING")
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder, prefix=".") as scratch:
        for known in wanted:
            path = folder / known.file
            if path.exists():
                check_weights(WeightsFile(path, known.network, known.sha256, known), path.read_bytes())
                yield path, False
                continue
            expected = known.archive_sha256 or known.sha256
            try:
                # An archive with several files is downloaded once.
                source = Path(pooch.retrieve(str(known.url), f"sha256:{expected}", path=scratch))
            except requests.RequestException as error:
                refused = isinstance(error, requests.HTTPError)
                raise (InputError if refused else ResourceError)(
                    "E-WEIGHTS-07" if refused else "E-WEIGHTS-08",
                    "cannot download the file",
                    where=str(known.url),
                    found=str(error).rpartition("Caused by ")[2][:200],
                    hint=f"check the connection and repeat the command, or copy {known.file} into {folder}",
                ) from error
            except ValueError as error:
                raise InputError(
                    "E-WEIGHTS-02",
                    "checksum mismatch; the download was deleted",
                    where=str(known.url),
                    expected=f"sha256 {expected}",
                    hint="try again; if it happens again, the publisher or a proxy changed the file",
                ) from error
            if known.member:
                with zipfile.ZipFile(source) as archive:
                    source = Path(archive.extract(known.member, scratch))
            source.replace(path)
            yield path, True
