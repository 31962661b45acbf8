"""XFeat keypoints and descriptors, by kornia."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

import cv2
import kornia
import numpy as np
import torch
from kornia.feature import XFeat
from kornia.feature.xfeat import BasicLayer
from torch import nn
from torch.nn.utils.fusion import fuse_conv_bn_eval

from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bytes, Singles
from epitransfer.pipeline.match.features import Features
from epitransfer.pipeline.match.networks.devices import run_in_batches
from epitransfer.pipeline.match.networks.weights import WeightsFile, load_state, strict_load

# The network halves its image five times.
_MULTIPLE = 32
# Smallest score of a keypoint.
_THRESHOLD = 0.05


def _fuse_batch_norm(model: XFeat) -> XFeat:
    """Merges each batch normalisation into its convolution: a third faster on a CPU, equal up to rounding."""
    for layer in model.net.modules():
        if isinstance(layer, BasicLayer):
            convolution, normalisation, activation = layer.layer
            if isinstance(convolution, nn.Conv2d) and isinstance(normalisation, nn.BatchNorm2d):
                layer.layer = nn.Sequential(fuse_conv_bn_eval(convolution, normalisation), activation)
    model.net.to(memory_format=torch.channels_last)  # type: ignore[call-overload]
    return model


def pad_images(pieces: Sequence[Bytes]) -> torch.Tensor:
    """Stacks grey images (height, width) of the same size, padded to multiples of 32 px by repeating the edge.

    Resizing instead would blur the images and shift the keypoints. Returns (n, 1, height', width') float32, 0 to 1.
    """
    height, width = pieces[0].shape
    more = ((0, -height % _MULTIPLE), (0, -width % _MULTIPLE))
    stacked = np.stack([np.pad(piece, more, mode="edge") for piece in pieces])
    return torch.from_numpy(stacked)[:, None].float() / 255.0


@dataclass(frozen=True)
class XFeatExtractor:
    """XFeat's sparse keypoints; the network loads on first use."""

    weights: WeightsFile
    device: torch.device
    notes: list[str]  # receives a message for the user if memory runs out
    max_image_px: int  # longest side of the images for matching
    max_features: int  # per image; the strongest are kept

    @property
    def cache_key(self) -> str:
        """See `Extractor.cache_key`."""
        versions = f"opencv {cv2.__version__} kornia {kornia.__version__} torch {torch.__version__}"
        network = f"{self.weights.sha256} {versions} {self.device.type}"
        return f"xfeat-1 {network} {self.max_image_px} {self.max_features} {_THRESHOLD}"

    @cached_property
    def model(self) -> XFeat:
        """The network."""
        model = XFeat()
        strict_load(model.net, load_state(self.weights), self.weights)
        return _fuse_batch_norm(model.eval())

    @property
    def batch(self) -> int:
        """See `Extractor.batch`; batches do not help on a CPU."""
        return 1 if self.device.type == "cpu" else 8

    def detect(self, pieces: Sequence[Bytes]) -> list[Features]:
        """See `Extractor.detect`."""
        return run_in_batches(self._run, pieces, self.device, self.batch, self.notes)

    @torch.inference_mode()
    def _run(self, pieces: Sequence[Bytes], device: torch.device) -> list[Features]:
        model, images = self.model.to(device), pad_images(pieces).to(device)
        found = model.detectAndCompute(images, self.max_features, _THRESHOLD)
        return [_features(one, piece.shape) for one, piece in zip(found, pieces, strict=True)]


def _features(found: dict[str, torch.Tensor], shape: tuple[int, ...]) -> Features:
    pixels = found["keypoints"].cpu().numpy().astype(np.float64)
    height, width = shape
    inside = np.flatnonzero((pixels[:, 0] < width) & (pixels[:, 1] < height))
    return Features(
        pixels, found["descriptors"].cpu().numpy(), found["scores"].cpu().numpy(), np.ones(len(pixels), np.float32)
    ).take(inside)


def normalise_descriptors(descriptors: AnyArray) -> Singles:
    """Scales descriptors (n, d) to unit length."""
    length = np.maximum(np.linalg.norm(descriptors, axis=1, keepdims=True), 1e-12)
    return (descriptors / length).astype(np.float32)
