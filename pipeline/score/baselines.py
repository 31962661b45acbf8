"""Baselines: published networks that estimate depth from a single image. Imports torch."""

from __future__ import annotations

import functools
import importlib
import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from safetensors import SafetensorError
from scipy.ndimage import map_coordinates

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats, Singles
from epitransfer.pipeline.inputs.images.reading import read_colour
from epitransfer.pipeline.match.networks.devices import run_in_batches
from epitransfer.pipeline.score.baseline_models import BaselineOptions, FoundModel


def predict_depth_maps(options: BaselineOptions, image: ImageFile | Path | str) -> dict[str, Singles]:
    """The (h, w) depth maps of an image by every baseline, m along the optical axis; ignores the orientation tag."""
    colours = read_colour(image)
    return {model.baseline: _cached_model(model, options.device).depth_map(colours) for model in options.models}


def sample_bilinear(depth_map: Singles, pixels: Floats) -> Floats:
    """Depths (n,) at pixels (n, 2), interpolated; NaN outside the image and next to invalid depths."""
    height, width = depth_map.shape
    usable = np.isfinite(depth_map) & (depth_map > 0.0)
    inside = np.all((pixels >= -0.5) & (pixels <= (width - 0.5, height - 0.5)), axis=1)
    at = np.where(inside[:, None], pixels, 0.0)[:, ::-1].T
    depth, invalid = (
        map_coordinates(layer, at, np.float64, order=1, mode="nearest")
        for layer in (np.where(usable, depth_map, 0.0), (~usable).astype(np.float32))
    )
    return np.where(inside & (invalid == 0.0), depth, np.nan)


# Errors of transformers for invalid configurations and weights.
_UNFIT = (OSError, ValueError, TypeError, LookupError, AttributeError, RuntimeError, SafetensorError)


class MonoDepth:
    """A depth network with its image processor.

    Both baselines estimate depth along the optical axis, not distance from the camera centre: their training data has
    it (NYU Depth v2, KITTI, Virtual KITTI 2) or was converted to it (Hypersim). ZoeDepth is not averaged with the
    mirrored image, as in the default of the library.

    Source: Bhat et al., ZoeDepth, arXiv 2302.12288; Yang et al., Depth Anything V2, arXiv 2406.09414, and its
    repository's metric_depth/dataset.
    """

    def __init__(self, model: FoundModel, device: str) -> None:
        self._processor, self._network = _load(model)
        self._device = torch.device(device)
        self._pads = model.baseline == "zoedepth" and bool(self._processor.do_pad)

    def depth_map(self, image: Bytes) -> Singles:
        """The depths (h, w) along the optical axis, m, of an RGB image (h, w, 3)."""
        # One image at a time: ZoeDepth chooses its indoor or outdoor head for a whole batch.
        return run_in_batches(self._run, [image], self._device, 1, [])[0]

    def _run(self, images: Sequence[Bytes], device: torch.device) -> list[Singles]:
        (image,), network = images, self._network.to(device)
        inputs = self._processor(images=image, return_tensors="pt", input_data_format="channels_last")
        with torch.inference_mode():
            predicted = network(inputs["pixel_values"].to(device)).predicted_depth
            return [self._at_image_size(predicted.float().cpu(), (image.shape[0], image.shape[1]))]

    def _at_image_size(self, predicted: torch.Tensor, size: tuple[int, int]) -> Singles:
        """Reverses the resizing and padding of the processor; ZoeDepth's own method needs torchvision."""
        height, width = size
        above, left = (_padding(height), _padding(width)) if self._pads else (0, 0)
        whole = torch.nn.functional.interpolate(
            predicted[None], (height + 2 * above, width + 2 * left), mode="bicubic", align_corners=False
        )
        return np.ascontiguousarray(whole[0, 0, above : above + height, left : left + width].numpy(), np.float32)


# Each network is loaded once per process.
_cached_model = functools.cache(MonoDepth)


def _padding(side: int) -> int:
    """Pixels that ZoeDepth's image processor adds at each end of a side."""
    return int(math.sqrt(side / 2) * 3)


def _load(model: FoundModel) -> tuple[Any, torch.nn.Module]:
    from huggingface_hub.errors import StrictDataclassError  # noqa: PLC0415 - comes with transformers

    # An optional dependency that is slow to import.
    library: Any = importlib.import_module("transformers")
    # Its progress bars and tables would mix with ours.
    library.logging.disable_progress_bar()
    library.logging.set_verbosity_error()
    local = {"local_files_only": True, "trust_remote_code": False}
    network: torch.nn.Module
    try:
        # The default backend needs torchvision and gives slightly different values.
        processor = library.AutoImageProcessor.from_pretrained(model.folder, backend="pil", **local)
        network, loading = library.AutoModelForDepthEstimation.from_pretrained(
            model.folder,
            use_safetensors=True,
            dtype=torch.float32,
            ignore_mismatched_sizes=True,  # reported below, by name
            output_loading_info=True,
            **local,
        )
    except (*_UNFIT, StrictDataclassError) as error:
        raise _other_weights(model, f"{type(error).__name__}: {error}"[:300]) from error
    # Parameters missing from the file have random values. Buffers are computed.
    drawn = set(loading["missing_keys"]) & {name for name, _ in network.named_parameters()}
    drawn |= {entry[0] for entry in loading["mismatched_keys"]}
    if drawn:
        raise _other_weights(
            model, f"parts missing or of the wrong size: {len(drawn)}, such as {', '.join(sorted(drawn)[:3])}"
        )
    return processor, network.eval()


def _other_weights(model: FoundModel, found: str) -> InputError:
    return InputError(
        "E-BASELINE-06", "the files of the neural network do not fit together", where=str(model.folder),
        found=found, expected=f"the complete files of {model.architecture}",
        hint=f"download it again: epitransfer models fetch {model.baseline}. If you have set score.models, "
            "delete this setting",
    )  # fmt: skip
