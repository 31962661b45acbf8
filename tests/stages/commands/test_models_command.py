"""`epitransfer models`: fetching from a local server, and what is told of what is there."""

from __future__ import annotations

import hashlib
import io
import json
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import huggingface_hub.constants
import pytest

from epitransfer.pipeline.core.errors import EpiTransferError, InputError, ResourceError
from epitransfer.pipeline.match.networks import weights
from epitransfer.pipeline.match.networks.weights import KnownWeights, fetch_weights
from epitransfer.pipeline.score.baseline_models import BASELINES
from epitransfer.stages.commands import models
from tests.support.golden_texts import compared, spoken
from tests.support.servers.weight_server import Served, serving

CONTENT = bytes(range(256)) * 2048  # 512 KiB: several blocks, so that a cut one leaves something
MEMBERS = {"models/small.pth": b"small" * 20_000, "models/large.pth": b"large" * 20_000}


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def zipped(members: dict[str, bytes]) -> bytes:
    stream = io.BytesIO()
    with zipfile.ZipFile(stream, "w") as archive:
        for name, data in members.items():
            archive.writestr(name, data)
    return stream.getvalue()


ARCHIVE = zipped(MEMBERS)


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty cache instead of the user's; nothing in the environment, no proxy for this machine, a plain terminal."""
    folder = tmp_path / "cache"
    monkeypatch.setattr(weights, "cache_folder", lambda: folder)
    monkeypatch.setattr(models, "cache_folder", lambda: folder)
    monkeypatch.setattr(huggingface_hub.constants, "HF_HUB_CACHE", str(tmp_path / "hub"))
    monkeypatch.delenv(weights.ENVIRONMENT_VARIABLE, raising=False)
    for name, value in (("NO_PROXY", "127.0.0.1"), ("COLUMNS", "100"), ("NO_COLOR", "1"), ("TERM", "dumb")):
        monkeypatch.setenv(name, value)
    return folder


@pytest.fixture
def server() -> Iterator[Served]:
    with serving({"/net.pt": CONTENT, "/models.zip": ARCHIVE}) as served:
        yield served


@pytest.fixture
def net(server: Served) -> KnownWeights:
    return KnownWeights("xfeat", "xfeat.pt", sha256(CONTENT), len(CONTENT), "Apache-2.0", "us", f"{server.url}/net.pt")


@pytest.fixture
def pair(server: Served) -> list[KnownWeights]:
    """Two files of one archive."""
    return [
        KnownWeights(
            f"raft-{name}", f"raft-{name}.pth", sha256(MEMBERS[f"models/{name}.pth"]), None, "BSD-3-Clause", "us",
            f"{server.url}/models.zip", f"models/{name}.pth", sha256(ARCHIVE),
        )
        for name in ("small", "large")
    ]  # fmt: skip


def fetched(*known: KnownWeights, into: Path) -> list[tuple[str, bool]]:
    return [(path.name, is_new) for path, is_new in fetch_weights(known, into)]


def refused(kind: type[EpiTransferError], *known: KnownWeights, into: Path) -> EpiTransferError:
    with pytest.raises(kind) as caught:
        fetched(*known, into=into)
    return caught.value


def names(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir()) if folder.exists() else []


# --- fetching ---


def test_a_file_is_fetched_once(net: KnownWeights, server: Served, cache: Path) -> None:
    assert fetched(net, into=cache) == [("xfeat.pt", True)]
    assert (cache / "xfeat.pt").read_bytes() == CONTENT
    assert names(cache) == ["xfeat.pt"]
    assert fetched(net, into=cache) == [("xfeat.pt", False)]
    assert server.asked == ["/net.pt"]


def test_a_cut_connection_begins_anew(net: KnownWeights, server: Served, cache: Path) -> None:
    server.cut_after = 300_000
    error = refused(ResourceError, net, into=cache)
    assert (error.code, error.exit_code, error.where) == ("E-WEIGHTS-08", 6, net.url)
    assert "repeat the command" in error.hint
    assert fetched(net, into=cache) == [("xfeat.pt", True)]
    assert (cache / "xfeat.pt").read_bytes() == CONTENT
    assert names(cache) == ["xfeat.pt"]


@pytest.mark.parametrize("content", [CONTENT[:-1] + b"?", CONTENT[:-1], CONTENT + b"?", b""])
def test_a_changed_file_is_not_kept(net: KnownWeights, server: Served, cache: Path, content: bytes) -> None:
    server.files["/net.pt"] = content
    error = refused(InputError, net, into=cache)
    assert (error.code, error.exit_code, error.where) == ("E-WEIGHTS-02", 3, net.url)
    assert net.sha256 in error.expected
    assert names(cache) == []


def test_a_file_of_the_user_is_kept(net: KnownWeights, cache: Path) -> None:
    cache.mkdir()
    (cache / "xfeat.pt").write_bytes(b"my own")
    error = refused(InputError, net, into=cache)
    assert (error.code, error.where) == ("E-WEIGHTS-02", str(cache / "xfeat.pt"))
    assert "delete it" in error.hint
    assert (cache / "xfeat.pt").read_bytes() == b"my own"


def test_an_archive_is_fetched_once_for_its_members(pair: list[KnownWeights], server: Served, cache: Path) -> None:
    assert fetched(*pair, into=cache) == [("raft-small.pth", True), ("raft-large.pth", True)]
    assert server.asked == ["/models.zip"]
    assert names(cache) == ["raft-large.pth", "raft-small.pth"]
    assert (cache / "raft-large.pth").read_bytes() == MEMBERS["models/large.pth"]
    assert fetched(*pair, into=cache) == [("raft-small.pth", False), ("raft-large.pth", False)]


@pytest.mark.parametrize("status", [403, 404, 500])
def test_an_address_that_does_not_give_it(net: KnownWeights, server: Served, cache: Path, status: int) -> None:
    server.status = status
    error = refused(InputError, net, into=cache)
    assert (error.code, error.exit_code, error.where) == ("E-WEIGHTS-07", 3, net.url)
    assert str(status) in error.found
    assert f"copy xfeat.pt into {cache}" in error.hint
    assert names(cache) == []


def test_nobody_answers(net: KnownWeights, server: Served, cache: Path) -> None:
    with serving({}) as gone:
        url = gone.url
    error = refused(ResourceError, replace(net, url=f"{url}/net.pt"), into=cache)
    assert (error.code, error.exit_code) == ("E-WEIGHTS-08", 6)
    assert "refused" in error.found
    assert f"copy xfeat.pt into {cache}" in error.hint


# --- the command line ---


@pytest.fixture
def known(monkeypatch: pytest.MonkeyPatch, net: KnownWeights, pair: list[KnownWeights]) -> tuple[KnownWeights, ...]:
    """A few known files instead of the real ones."""
    entries = (
        net,
        replace(net, file="xfeat_converted.safetensors", sha256="ab" * 32, url=None, note="converted"),
        *pair,
    )
    for module in (models, weights):
        monkeypatch.setattr(module, "KNOWN", entries)
    return entries


@pytest.mark.usefixtures("known")
def test_list(server: Served, tmp_path: Path, cache: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert spoken(capsys, "models", "fetch", "raft-large")[0] == 0
    code, out, err = spoken(capsys, "models", "list")
    assert (code, err) == (0, "")
    compared("models_list", out, TMP=tmp_path, URL=server.url)
    code, out, err = spoken(capsys, "models", "list", "--json")
    found = json.loads(out)
    assert found["looked_in"] == [{"folder": str(cache), "origin": "cache"}]
    assert [entry["found"] for entry in found["files"]] == [None, None, None, str(cache / "raft-large.pth")]
    assert found["files"][0]["matchers"] == ["xfeat"]
    assert found["files"][2]["member"] == "models/small.pth"
    assert [entry["baseline"] for entry in found["models"]] == list(BASELINES)
    assert {entry["found"] for entry in found["models"]} == {None}


@pytest.mark.usefixtures("known")
def test_fetch(server: Served, tmp_path: Path, cache: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, out, err = spoken(capsys, "models", "fetch", "xfeat", "raft-small.pth")
    assert (code, err) == (0, "")
    assert (
        out == f"{cache}/xfeat.pt: downloaded, sha256 verified\n{cache}/raft-small.pth: downloaded, sha256 verified\n"
    )
    code, out, err = spoken(capsys, "models", "fetch", "--all", "--to", tmp_path / "there")
    assert code == 0
    assert len(out.splitlines()) == 3
    assert err.endswith(f"epitransfer run --set match.weights={tmp_path}/there\n")
    code, out, err = spoken(capsys, "models", "fetch", "xfeat")
    assert (code, out, err) == (0, f"{cache}/xfeat.pt: already there, sha256 verified\n", "")
    server.files["/net.pt"] = b"another"
    code, out, err = spoken(capsys, "models", "fetch", "xfeat", "--to", tmp_path / "third")
    assert (code, out) == (3, "")
    compared("models_fetch_differs", err, URL=server.url)


WRONG = {
    "nothing": ("fetch",),
    "both": ("fetch", "xfeat", "--all"),
    "unknown": ("fetch", "sift"),
    "unfetchable": ("fetch", "xfeat_converted.safetensors"),
}


@pytest.mark.usefixtures("known")
@pytest.mark.parametrize("name", WRONG)
def test_a_wrong_wish_is_explained(name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, out, err = spoken(capsys, "models", *WRONG[name])
    assert (code, out) == (2, "")
    compared(f"error_models_{name}", err, TMP=tmp_path)


@pytest.mark.usefixtures("known", "server")
def test_verify(tmp_path: Path, cache: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, out, err = spoken(capsys, "models", "verify")
    assert (code, out, err) == (0, f"no weights found in {cache} (cache, absent)\n", "")
    assert spoken(capsys, "models", "fetch", "xfeat", "raft-small")[0] == 0
    code, out, err = spoken(capsys, "models", "verify")
    assert (code, out, err) == (0, f"ok       {cache}/xfeat.pt\nok       {cache}/raft-small.pth\n", "")
    (cache / "xfeat.pt").write_bytes(CONTENT[:1000])
    code, out, err = spoken(capsys, "models", "verify")
    assert (code, out) == (3, f"differs  {cache}/xfeat.pt\nok       {cache}/raft-small.pth\n")
    compared("models_verify_differs", err, TMP=tmp_path)
    code, out, _ = spoken(capsys, "models", "verify", "--json")
    assert code == 3
    assert [(entry["ok"], entry["network"]) for entry in json.loads(out)["files"]] == [
        (False, "xfeat"),
        (True, "raft-small"),
    ]


@pytest.mark.usefixtures("known")
def test_verify_named_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    mine = tmp_path / "mine.pt"
    mine.write_bytes(b"mine")
    code, out, err = spoken(capsys, "models", "verify", f"{mine}#sha256={sha256(b'mine')}")
    assert (code, out, err) == (0, f"ok       {mine}\n", "")
    code, out, err = spoken(capsys, "models", "verify", mine)
    assert code == 3
    assert "E-WEIGHTS-06" in err
    assert sha256(b"mine") in err
    renamed = tmp_path / "renamed.pt"
    renamed.write_bytes(CONTENT)
    assert spoken(capsys, "models", "verify", renamed)[0] == 0
    code, out, err = spoken(capsys, "models", "verify", tmp_path / "nowhere.pt")
    assert (code, out) == (3, "")
    assert "E-WEIGHTS-05" in err


def test_help_of_its_commands(capsys: pytest.CaptureFixture[str]) -> None:
    for name in ("list", "fetch", "verify"):
        code, out, err = spoken(capsys, "models", name, "--help")
        assert (code, err) == (0, "")
        assert f"Usage: epitransfer models {name}" in out
    code, out, _ = spoken(capsys, "models", "nosuch")
    assert (code, out) == (2, "")


@pytest.mark.slow
def test_listing_does_not_load_torch() -> None:
    code = (
        "import sys; from epitransfer.stages.commands.app import run;"
        "run(['models', 'list']); sys.exit('torch' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, check=False).returncode == 0


def test_doctor_tells_weights_and_device(cache: Path, capsys: pytest.CaptureFixture[str]) -> None:
    cache.mkdir()
    (cache / "raft-things.pth").write_bytes(b"")
    code, out, err = spoken(capsys, "doctor", "--json")
    assert (code, err) == (0, "")
    told = json.loads(out)
    assert told["weights"] == {
        "xfeat": "missing: epitransfer models fetch xfeat",
        "raft-small/raft-large": str(cache / "raft-things.pth"),
    }
    assert told["torch_device"]
    assert told["baselines"]["zoedepth"] == "missing: epitransfer models fetch zoedepth"


# --- the models of the baselines ---


def test_models_of_baselines(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    asked = []

    def download(repository: str, allow_patterns: list[str]) -> str:
        asked.append((repository, allow_patterns))
        return str(tmp_path / "snapshot")

    monkeypatch.setattr(huggingface_hub, "snapshot_download", download)
    assert spoken(capsys, "models", "fetch", "zoedepth") == (0, f"{tmp_path}/snapshot: downloaded\n", "")
    assert asked == [("Intel/zoedepth-nyu-kitti", ["config.json", "preprocessor_config.json", "model.safetensors"])]
    monkeypatch.setattr(
        huggingface_hub, "snapshot_download", lambda *_, **__: (_ for _ in ()).throw(OSError("offline"))
    )
    code, _, err = spoken(capsys, "models", "fetch", "zoedepth")
    assert (code, "E-BASELINE-08" in err, "offline" in err) == (6, True, True)
