"""Builds matchers by name."""

from __future__ import annotations

from dataclasses import dataclass

from epitransfer.pipeline.match.features import SiftExtractor, root_sift
from epitransfer.pipeline.match.flow_matcher import DenseMatcher, DisFlow
from epitransfer.pipeline.match.matcher import Matcher, NearestNeighbourMatcher
from epitransfer.pipeline.match.networks.weights import NETWORKS_BY_MATCHER, WeightsFile, load_state
from epitransfer.pipeline.match.user_function import UserFunction
from epitransfer.pipeline.match.user_matcher import UserMatcher

DENSE_MATCHERS = ("raft", "dis")
# Largest ratio of best to second-best distance within the epipolar band.
_SIFT_RATIO, _XFEAT_RATIO = 0.85, 0.95
# Image tiles per batch on a GPU.
_GPU_BATCH = 4


@dataclass(frozen=True, slots=True)
class MatcherOptions:
    """How to build a matcher; small, because every worker gets a copy."""

    name: str  # as in the configuration
    max_image_px: int  # longest side of the images for matching
    max_features: int | None = None  # features or dense points per image; None for the matcher's default
    weights: tuple[WeightsFile, ...] = ()  # empty for a matcher without a network
    device: str = "cpu"  # "cpu", "cuda" or "mps"
    user: UserFunction | None = None
    user_digest: str = ""  # of the files of the user's matcher

    @property
    def has_features(self) -> bool:
        """Whether it describes each photo first. Any other takes long for each pair."""
        return self.user is None and self.name not in DENSE_MATCHERS

    def build(self, notes: list[str]) -> Matcher:
        """Builds the matcher; its networks load on first use. `notes` receives messages for the user."""
        most = self.max_features or (4096 if self.name == "xfeat" else 8192)
        if self.user:
            return UserMatcher(self.user, self.user_digest, most)
        if self.name == "sift":
            return NearestNeighbourMatcher(SiftExtractor(self.max_image_px, most), root_sift, _SIFT_RATIO)
        if self.name == "dis":
            return DenseMatcher(DisFlow(), most)
        # Importing torch takes seconds.
        import torch  # noqa: PLC0415

        (weights,) = self.weights
        device = torch.device(self.device)
        if self.name == "raft":
            from epitransfer.pipeline.match.networks.raft import RaftFlow, raft_from_state  # noqa: PLC0415

            network = raft_from_state(load_state(weights), weights)
            batch = 1 if device.type == "cpu" else _GPU_BATCH
            return DenseMatcher(RaftFlow(network, device, batch=batch, notes=notes), most)
        from epitransfer.pipeline.match.networks.xfeat import XFeatExtractor, normalise_descriptors  # noqa: PLC0415

        extractor = XFeatExtractor(weights, device, notes, self.max_image_px, most)
        return NearestNeighbourMatcher(extractor, normalise_descriptors, _XFEAT_RATIO)


def choose_matcher_device(name: str, wanted: str) -> str:
    """The device type for a matcher."""
    if name not in NETWORKS_BY_MATCHER:
        return "cpu"
    from epitransfer.pipeline.match.networks.devices import choose_device  # noqa: PLC0415

    return choose_device(wanted)
