"""RAFT: dense optical flow by a recurrent network."""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby, pairwise

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional

from epitransfer.pipeline.core.geometry.arrays import Bytes, Singles
from epitransfer.pipeline.match.flow_matcher import ImagePair
from epitransfer.pipeline.match.networks.devices import run_in_batches
from epitransfer.pipeline.match.networks.weights import WeightsFile, strict_load

CELL_PX = 8
_LEVELS = 4
# The coarsest level needs at least one cell: eight cells of eight pixels.
_SMALLEST_PX = CELL_PX * 2 ** (_LEVELS - 1)

Norm = Callable[[int], nn.Module]


@dataclass(frozen=True, slots=True)
class RaftArchitecture:
    """Layer sizes of one of the two published networks."""

    features: int  # size of a cell's feature
    hidden: int  # size of the recurrent state
    context: int
    radius: int  # cells to look up around a position, on each level
    widths: tuple[int, int, int, int]  # of the encoders' four stages
    gru: tuple[tuple[str, tuple[int, int]], ...]  # suffix and kernel of the recurrent unit's passes
    correlation: tuple[int, ...]  # widths of the correlation layers
    motion: tuple[int, int]  # widths of the flow layers
    merged: int
    head: int  # width of the flow head
    mask: int  # width of the upsampling mask's layer; 0 without a mask

    @property
    def is_small(self) -> bool:
        """Whether it is the network of bottleneck blocks."""
        return self.mask == 0


SMALL = RaftArchitecture(128, 96, 64, 3, (32, 32, 64, 96), (("", (3, 3)),), (96,), (64, 32), 80, 128, 0)
LARGE = RaftArchitecture(
    256, 128, 128, 4, (64, 64, 96, 128), (("1", (1, 5)), ("2", (5, 1))), (256, 192), (128, 64), 126, 256, 256
)


def _conv(inputs: int, outputs: int, kernel: int | tuple[int, int], stride: int = 1) -> nn.Conv2d:
    """A convolution that keeps the size, up to its stride."""
    height, width = (kernel, kernel) if isinstance(kernel, int) else kernel
    return nn.Conv2d(inputs, outputs, (height, width), stride, (height // 2, width // 2))


class _Block(nn.Module):
    """A residual block: two 3x3 convolutions, or a bottleneck of 1x1, 3x3 and 1x1."""

    def __init__(self, inputs: int, outputs: int, stride: int, norm: Norm, *, bottleneck: bool) -> None:
        super().__init__()
        inner = outputs // 4
        steps = (
            ((inputs, inner, 1, 1), (inner, inner, 3, stride), (inner, outputs, 1, 1))
            if bottleneck
            else ((inputs, outputs, 3, stride), (outputs, outputs, 3, 1))
        )
        self.steps = len(steps)
        for i, step in enumerate(steps, 1):
            self.add_module(f"conv{i}", _conv(*step))
            self.add_module(f"norm{i}", norm(step[1]))
        if stride > 1:
            # The checkpoints contain this norm under both names.
            last = norm(outputs)
            self.add_module(f"norm{self.steps + 1}", last)
            self.downsample: nn.Module = nn.Sequential(_conv(inputs, outputs, 1, stride), last)
        else:
            self.downsample = nn.Identity()

    def forward(self, x: Tensor) -> Tensor:
        y = x
        for i in range(1, self.steps + 1):
            y = functional.relu(self.get_submodule(f"norm{i}")(self.get_submodule(f"conv{i}")(y)))
        return functional.relu(self.downsample(x) + y)


def _encoder(kind: RaftArchitecture, outputs: int, norm: Norm) -> nn.Module:
    """Encodes an image as one vector per 8x8 px cell."""
    block = partial(_Block, norm=norm, bottleneck=kind.is_small)
    layers = OrderedDict(conv1=_conv(3, kind.widths[0], 7, 2), norm1=norm(kind.widths[0]), relu1=nn.ReLU())
    for i, ((inputs, width), stride) in enumerate(zip(pairwise(kind.widths), (1, 2, 2), strict=True), 1):
        layers[f"layer{i}"] = nn.Sequential(block(inputs, width, stride), block(width, width, 1))
    layers["conv2"] = _conv(kind.widths[-1], outputs, 1)
    return nn.Sequential(layers)


class _MotionEncoder(nn.Module):
    """Combines correlations and current flow to motion features; the last two are the flow itself."""

    def __init__(self, kind: RaftArchitecture) -> None:
        super().__init__()
        looked_up = _LEVELS * (2 * kind.radius + 1) ** 2
        first, *more = kind.correlation
        self.convc1 = _conv(looked_up, first, 1)
        self.convc2 = _conv(first, more[0], 3) if more else nn.Identity()
        self.convf1 = _conv(2, kind.motion[0], 7)
        self.convf2 = _conv(kind.motion[0], kind.motion[1], 3)
        self.conv = _conv(kind.correlation[-1] + kind.motion[1], kind.merged, 3)

    def forward(self, flow: Tensor, looked_up: Tensor) -> Tensor:
        similar = functional.relu(self.convc2(functional.relu(self.convc1(looked_up))))
        moved = functional.relu(self.convf2(functional.relu(self.convf1(flow))))
        merged = functional.relu(self.conv(torch.cat([similar, moved], dim=1)))
        return torch.cat([merged, flow], dim=1)


class _Gru(nn.Module):
    """A convolutional gated recurrent unit: one pass, or one along rows and one along columns."""

    def __init__(self, kind: RaftArchitecture) -> None:
        super().__init__()
        inputs = kind.hidden + kind.context + kind.merged + 2
        self.suffixes = [suffix for suffix, _ in kind.gru]
        for suffix, kernel in kind.gru:
            for gate in "zrq":
                self.add_module(f"conv{gate}{suffix}", _conv(inputs, kind.hidden, kernel))

    def forward(self, state: Tensor, x: Tensor) -> Tensor:
        for suffix in self.suffixes:
            update, reset, candidate = (self.get_submodule(f"conv{gate}{suffix}") for gate in "zrq")
            both = torch.cat([state, x], dim=1)
            share = torch.sigmoid(update(both))
            kept = torch.sigmoid(reset(both)) * state
            state = (1 - share) * state + share * torch.tanh(candidate(torch.cat([kept, x], dim=1)))
        return state


class _UpdateBlock(nn.Module):
    def __init__(self, kind: RaftArchitecture) -> None:
        super().__init__()
        self.encoder = _MotionEncoder(kind)
        self.gru = _Gru(kind)
        self.flow_head = nn.Sequential(
            OrderedDict(conv1=_conv(kind.hidden, kind.head, 3), relu=nn.ReLU(), conv2=_conv(kind.head, 2, 3))
        )
        if kind.mask:
            self.mask = nn.Sequential(
                _conv(kind.hidden, kind.mask, 3), nn.ReLU(), _conv(kind.mask, 9 * CELL_PX * CELL_PX, 1)
            )

    def forward(self, state: Tensor, context: Tensor, looked_up: Tensor, flow: Tensor) -> tuple[Tensor, Tensor]:
        state = self.gru(state, torch.cat([context, self.encoder(flow, looked_up)], dim=1))
        return state, self.flow_head(state)


class _Correlation:
    """Inner products of all pairs of cells, on four levels of src."""

    def __init__(self, ref: Tensor, src: Tensor, radius: int) -> None:
        batch, size, height, width = ref.shape
        products = torch.matmul(ref.flatten(2).transpose(1, 2), src.flatten(2)) / math.sqrt(size)
        level = products.reshape(batch * height * width, 1, height, width)
        self.levels = [level]
        for _ in range(_LEVELS - 1):
            level = functional.avg_pool2d(level, 2)
            self.levels.append(level)
        steps = torch.arange(-radius, radius + 1, device=ref.device, dtype=ref.dtype)
        # The first axis of the window is u, as in the checkpoints.
        self.window = torch.stack(torch.meshgrid(steps, steps, indexing="ij"), dim=-1)

    def look_up(self, cells: Tensor) -> Tensor:
        """The products (b, levels x window, h, w) around places (b, 2, h, w) in src cells; 0 outside src."""
        batch, _, height, width = cells.shape
        centres = cells.permute(0, 2, 3, 1).reshape(-1, 1, 1, 2)
        found = []
        for i, level in enumerate(self.levels):
            size = torch.tensor([level.shape[3], level.shape[2]], device=cells.device, dtype=cells.dtype)
            places = (2.0 * (centres / 2**i + self.window) + 1.0) / size - 1.0
            values = functional.grid_sample(level, places, align_corners=False)
            found.append(values.reshape(batch, height, width, -1))
        return torch.cat(found, dim=-1).permute(0, 3, 1, 2).contiguous()


class Raft(nn.Module):
    """The network; create it with `raft_from_state`."""

    def __init__(self, kind: RaftArchitecture) -> None:
        super().__init__()
        self.kind = kind
        self.fnet = _encoder(kind, kind.features, nn.InstanceNorm2d)
        self.cnet = _encoder(kind, kind.hidden + kind.context, nn.Identity if kind.is_small else nn.BatchNorm2d)
        self.update_block = _UpdateBlock(kind)

    def forward(self, ref: Tensor, src: Tensor, iterations: int) -> Tensor:
        """Flow (b, 2, h, w) in px, src pixel minus ref pixel, between RGB images (b, 3, h, w) from 0 to 255."""
        height, width = ref.shape[2:]
        ref, src = (_pad_images(image / 127.5 - 1.0) for image in (ref, src))
        features = self.fnet(torch.cat([ref, src]))
        ref_features, src_features = features.chunk(2)
        correlation = _Correlation(ref_features, src_features, self.kind.radius)
        state, context = self.cnet(ref).split([self.kind.hidden, self.kind.context], dim=1)
        state, context = torch.tanh(state), torch.relu(context)
        start = _cell_grid(state)
        flow = torch.zeros_like(start)
        for _ in range(iterations):
            state, step = self.update_block(state, context, correlation.look_up(start + flow), flow)
            flow = flow + step
        if self.kind.is_small:
            # Interpolation with the corners kept, as the small network was trained.
            fine = CELL_PX * functional.interpolate(flow, scale_factor=CELL_PX, mode="bilinear", align_corners=True)
        else:
            fine = self._upsample_convex(flow, state)
        return fine[:, :, :height, :width]

    def _upsample_convex(self, flow: Tensor, state: Tensor) -> Tensor:
        """Every pixel's flow as a convex combination of the 3x3 cells about it (section 3.3)."""
        batch, _, height, width = flow.shape
        # The factor is part of the trained model.
        weights = (0.25 * self.update_block.mask(state)).reshape(batch, 1, 9, CELL_PX, CELL_PX, height, width)
        around = functional.unfold(CELL_PX * flow, (3, 3), padding=1).reshape(batch, 2, 9, 1, 1, height, width)
        fine = (torch.softmax(weights, dim=2) * around).sum(dim=2)
        return fine.permute(0, 1, 4, 2, 5, 3).reshape(batch, 2, CELL_PX * height, CELL_PX * width)


def raft_from_state(state: Mapping[str, Tensor], found: WeightsFile) -> Raft:
    """The network of a checkpoint by the authors, whose names may start with "module."."""
    given = {name.removeprefix("module."): value for name, value in state.items()}
    raft = Raft(LARGE if any(name.startswith("update_block.mask.") for name in given) else SMALL)
    # Training counters are missing in older checkpoints.
    counters = {name: value for name, value in raft.state_dict().items() if name.endswith(".num_batches_tracked")}
    strict_load(raft, {**counters, **given}, found)
    return raft.eval().requires_grad_(requires_grad=False)


def _pad_images(image: Tensor) -> Tensor:
    """An image with its last row and column repeated up to whole cells, and to the least size."""
    bottom, right = (max(-n % CELL_PX, _SMALLEST_PX - n) for n in image.shape[2:])
    return functional.pad(image, (0, right, 0, bottom), mode="replicate") if right or bottom else image


def _cell_grid(like: Tensor) -> Tensor:
    """(b, 2, h, w): u and v of every cell."""
    batch, _, height, width = like.shape
    rows = torch.arange(height, device=like.device, dtype=like.dtype)
    columns = torch.arange(width, device=like.device, dtype=like.dtype)
    v, u = torch.meshgrid(rows, columns, indexing="ij")
    return torch.stack([u, v]).expand(batch, 2, height, width)


@dataclass(frozen=True, slots=True)
class RaftFlow:
    """RAFT on a device."""

    network: Raft
    device: torch.device
    iterations: int = 12  # recurrent steps; more than 12 do not improve the small network
    tile_px: int = 640  # longest side of an image tile; memory grows with its fourth power
    batch: int = 1  # largest number of pairs per batch
    notes: list[str] = field(default_factory=list)  # receives a message for the user if memory runs out
    uses_colour: bool = True  # see `FlowEstimator.uses_colour`

    def flows(self, pairs: Sequence[ImagePair]) -> list[Singles]:
        """See `FlowEstimator.flows`."""
        found: list[Singles] = []
        # A batch needs images of one size; neighbouring tiles usually have the same.
        for _, group in groupby(pairs, key=lambda pair: pair[0].shape):
            found += run_in_batches(self._run, list(group), self.device, self.batch, self.notes)
        return found

    def _run(self, pairs: Sequence[ImagePair], device: torch.device) -> list[Singles]:
        network = self.network.to(device)
        ref, src = (_tensor([pair[i] for pair in pairs], device) for i in (0, 1))
        # Without TF32, GPU and CPU results are equal up to rounding.
        with torch.inference_mode(), torch.backends.cudnn.flags(enabled=True, deterministic=True, allow_tf32=False):
            flow: torch.Tensor = network(ref, src, self.iterations)
        return list(np.ascontiguousarray(flow.cpu().numpy().transpose(0, 2, 3, 1)))


def _tensor(images: Sequence[Bytes], device: torch.device) -> torch.Tensor:
    """(b, 3, h, w) float32 on a device."""
    stacked = np.ascontiguousarray(np.stack(images).transpose(0, 3, 1, 2))
    return torch.from_numpy(stacked).to(device).float()
