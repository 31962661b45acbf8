"""The networks that `score` can compare with: published models in the format of transformers."""

from __future__ import annotations

import importlib.util
import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from epitransfer.pipeline.core.errors import InputError, MissingDependencyError, ResourceError, UsageError
from epitransfer.pipeline.core.extras import install_command
from epitransfer.pipeline.core.files.digests import digest_file
from epitransfer.pipeline.match.networks.weights import weights_locations

CONFIG, PROCESSOR, WEIGHTS = "config.json", "preprocessor_config.json", "model.safetensors"
MODELS_KEY = "score.models"
# Key in config.json for models with random weights.
UNTRAINED = "epitransfer_random_weights"


@dataclass(frozen=True, slots=True)
class PublishedModel:
    """The model of a baseline on the Hugging Face hub."""

    repository: str  # owner and name
    architecture: str  # class name of transformers, as in config.json
    size_mb: int
    licence: str  # SPDX identifier
    scenes: str  # scenes it was trained for


# Other models of the same architecture work too, from the folder in score.models.
BASELINES: Mapping[str, PublishedModel] = {
    "zoedepth": PublishedModel(
        "Intel/zoedepth-nyu-kitti", "ZoeDepthForDepthEstimation", 1380, "MIT",
        "indoor to 10 m (NYU Depth v2) and outdoor to 80 m (KITTI)",
    ),
    "depth-anything-v2": PublishedModel(
        "depth-anything/Depth-Anything-V2-Metric-Outdoor-Small-hf", "DepthAnythingForDepthEstimation", 99,
        "Apache-2.0", "outdoor to 80 m (Virtual KITTI 2)",
    ),
}  # fmt: skip
# Further published models of each baseline. Those of Depth Anything above Small are for non-commercial use only.
_VARIANTS = {
    "zoedepth": ["Intel/zoedepth-kitti", "Intel/zoedepth-nyu"],
    "depth-anything-v2": [
        f"depth-anything/Depth-Anything-V2-Metric-{scene}-{size}-hf"
        for scene in ("Outdoor", "Indoor")
        for size in ("Small", "Base", "Large")
    ],
}


def _repositories(baseline: str) -> list[str]:
    return [BASELINES[baseline].repository, *_VARIANTS.get(baseline, ())]


def find_repository(name: str) -> str | None:
    """The repository of a baseline, or of a published model with or without its owner."""
    listed = ((baseline, one) for baseline in BASELINES for one in _repositories(baseline))
    return next((one for baseline, one in listed if name in {baseline, one, one.partition("/")[2]}), None)


@dataclass(frozen=True, slots=True)
class FoundModel:
    """A model on disk."""

    baseline: str  # baseline that uses it
    folder: Path
    architecture: str
    name: str  # original name from config.json, or the name of the folder
    sha256: str
    untrained: bool  # whether the weights are random

    @property
    def provenance(self) -> dict[str, object]:
        """The entry in the manifest and the report."""
        return {**asdict(self), "folder": str(self.folder), "note": self.note}

    @property
    def note(self) -> str:
        """One line with name and weights."""
        weights = f"{self.name}, weights sha256 {self.sha256[:12]}"
        return f"{weights}; random weights, for tests only" if self.untrained else weights


@dataclass(frozen=True, slots=True)
class BaselineOptions:
    """The baselines, their models and their device. Small, because it is sent to every worker."""

    names: tuple[str, ...] = ()  # names as in the configuration
    models: tuple[FoundModel, ...] = ()
    device: str = "cpu"

    @classmethod
    def resolve(cls, names: Sequence[str], folder: Path | str | None = None, device: str = "auto") -> BaselineOptions:
        """Finds the models, first in `folder`, and chooses the device, without loading the networks."""
        if not names:
            return cls()
        models = find_models(names, folder)
        # Importing torch is slow.
        from epitransfer.pipeline.match.networks.devices import choose_device  # noqa: PLC0415

        return cls(tuple(names), models, choose_device(device))


def find_models(baselines: Sequence[str], folder: Path | str | None = None) -> tuple[FoundModel, ...]:
    """Finds the model of each baseline in the folder of `score.models`, or in the Hugging Face cache."""
    for name in baselines:
        if name not in BASELINES:
            raise UsageError(
                "E-BASELINE-07",
                "unknown neural network in score.baselines",
                found=name,
                expected=", ".join(BASELINES),
            )
    _check_installed()
    if folder is not None and not Path(folder).expanduser().is_dir():
        raise InputError(
            "E-BASELINE-02",
            "the folder with the neural networks does not exist",
            where=MODELS_KEY,
            found=f"no folder {folder}",
            hint=f"correct the path, or delete the setting {MODELS_KEY}",
        )
    found = []
    for name in baselines:
        place = find_model_folder(name, folder)
        if place is None:
            raise MissingDependencyError(
                "E-BASELINE-01", f"the neural network {name} is missing",
                found=f"not in {folder or MODELS_KEY}, and not downloaded",
                expected=f"a folder {name} with {CONFIG}, {PROCESSOR} and {WEIGHTS}",
                hint=f"epitransfer models fetch {name}, or state its folder: --set {MODELS_KEY}=FOLDER",
            )  # fmt: skip
        found.append(read_model(place, name))
    return tuple(found)


def model_files(baselines: Sequence[str], folder: Path | str | None = None) -> list[Path]:
    """The existing model files of some baselines, for the staleness key of a stage."""
    folders = [place for name in baselines if (place := find_model_folder(name, folder))]
    return [file for place in folders for name in (CONFIG, PROCESSOR, WEIGHTS) if (file := place / name).is_file()]


def find_model_folder(baseline: str, folder: Path | str | None = None) -> Path | None:
    """The folder of a baseline's model: `folder` itself, one in it or in a folder of weights, or that of the cache."""
    named = [] if folder is None else [Path(folder).expanduser()]
    parents = [*named, *(place.path for place in weights_locations())]
    names = [baseline, *(repository.partition("/")[2] for repository in _repositories(baseline))]
    for place in (*named, *(parent / name for parent in parents for name in names)):
        if (place / CONFIG).is_file():
            return place
    if importlib.util.find_spec("huggingface_hub") is None:
        return None
    from huggingface_hub import try_to_load_from_cache  # noqa: PLC0415 - an optional part

    # The cache may contain the configuration without the weights.
    weights = try_to_load_from_cache(BASELINES[baseline].repository, WEIGHTS)
    return Path(weights).parent if isinstance(weights, str) else None


def fetch_model(baseline: str, folder: Path | None = None) -> Path:
    """Downloads what `find_repository` knows by this name into a subfolder, or the Hugging Face cache."""
    _check_installed()
    import huggingface_hub  # noqa: PLC0415 - an optional part

    repository = find_repository(baseline) or baseline
    target: dict[str, Any] = {"local_dir": folder / repository.partition("/")[2]} if folder else {}
    try:
        return Path(
            huggingface_hub.snapshot_download(repository, allow_patterns=[CONFIG, PROCESSOR, WEIGHTS], **target)
        )
    except (OSError, ValueError) as error:
        raise ResourceError(
            "E-BASELINE-08", "cannot download the neural network", where=f"https://huggingface.co/{repository}",
            found=str(error).partition("\n")[0],
            hint=f"check the connection, or copy the files from this address into a folder and set {MODELS_KEY} to it",
        ) from error  # fmt: skip


def _check_installed() -> None:
    if importlib.util.find_spec("transformers") is None:
        raise MissingDependencyError(
            "E-BASELINE-05", "the Python package transformers is missing", hint=install_command("baselines")
        )


def read_model(folder: Path, baseline: str) -> FoundModel:
    """Reads and checks a model without loading the network."""
    config, expected = _read_json(folder / CONFIG), BASELINES[baseline].architecture
    architectures = config.get("architectures")
    found = str(architectures[0]) if isinstance(architectures, list) and architectures else "none"
    if found != expected:
        raise InputError(
            "E-BASELINE-02", "the folder contains the wrong neural network", where=str(folder / CONFIG),
            found=f"architecture {found}", expected=expected,
            hint=f"put each network into its own subfolder, named {', '.join(BASELINES)}",
        )  # fmt: skip
    kind = config.get("depth_estimation_type", "relative")
    if baseline == "depth-anything-v2" and kind != "metric":
        raise InputError(
            "E-BASELINE-03", "the neural network does not give depths in metres", where=str(folder / CONFIG),
            found=f"depth_estimation_type {kind!r}", expected="metric",
            hint=f"download the right one: epitransfer models fetch {baseline}, then remove the setting {MODELS_KEY}",
        )  # fmt: skip
    _read_json(folder / PROCESSOR)
    name = config.get("_name_or_path") or _name_of_folder(folder)
    return FoundModel(baseline, folder, expected, str(name), _check_weights(folder), config.get(UNTRAINED) is True)


def _name_of_folder(folder: Path) -> str:
    """The repository for a folder of the Hugging Face cache, models--OWNER--NAME/snapshots/COMMIT."""
    cached = folder.parent.parent.name
    return cached.removeprefix("models--").replace("--", "/") if cached.startswith("models--") else folder.name


def _read_json(path: Path) -> dict[str, Any]:
    if not path.is_file():
        raise _incomplete_error(path.parent, f"no {path.name}")
    try:
        value = json.loads(path.read_bytes())
    except ValueError as error:
        raise _incomplete_error(path.parent, f"{path.name} is not valid JSON: {error}") from error
    if not isinstance(value, dict):
        raise _incomplete_error(path.parent, f"{path.name} is not a JSON object")
    return value


def _check_weights(folder: Path) -> str:
    """The checksum of the weights, after a check that the file is complete."""
    from safetensors import SafetensorError, safe_open  # noqa: PLC0415 - as the networks, only where a baseline is used

    path = folder / WEIGHTS
    if not path.is_file():
        raise _incomplete_error(folder, f"no {WEIGHTS} (other weight formats may contain code and are not read)")
    try:
        with safe_open(path, framework="numpy"):
            return digest_file(path)
    except SafetensorError as error:
        raise _incomplete_error(folder, f"{WEIGHTS} is truncated or damaged: {error}") from error


def _incomplete_error(folder: Path, found: str) -> InputError:
    return InputError(
        "E-BASELINE-04", "the neural network is incomplete", where=str(folder), found=found,
        expected=f"{CONFIG}, {PROCESSOR} and {WEIGHTS} from the publisher",
        hint="delete the folder, or the whole folder models--... around it, then download it again: "
        f"epitransfer models fetch NAME ({' or '.join(BASELINES)})",
    )  # fmt: skip
