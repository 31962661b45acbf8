"""XFeat with its real weights: against kornia's own, and where the motion is known."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import cv2
import numpy as np
import pytest
import torch
from kornia.feature import XFeat
from kornia.feature.xfeat import XFeatModel
from safetensors.torch import load_file, save_file
from scipy.spatial import cKDTree

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.geometry.arrays import Bools, Bytes, Floats, Ints
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.matches import Matches
from epitransfer.pipeline.match.features import Features, extract_features
from epitransfer.pipeline.match.matcher import Matcher, PairImage
from epitransfer.pipeline.match.matcher_factory import MatcherOptions
from epitransfer.pipeline.match.networks.weights import WeightsFile, find_matcher_weights
from epitransfer.pipeline.match.networks.xfeat import XFeatExtractor, pad_images
from epitransfer.pipeline.match.subpixel import refine_subpixel
from tests.support.real_data import optional
from tests.support.scenes.known_motion import HOMOGRAPHIES, moved_by

pytestmark = pytest.mark.real

CPU, CUDA = torch.device("cpu"), torch.device("cuda")
HEIGHT, WIDTH = 600, 800
CAMERA = Camera("pinhole", WIDTH, HEIGHT, 700.0, 700.0, 399.5, 299.5)


@dataclass(frozen=True)
class Reachable:
    """Stands for a reach: says itself which pairs are open."""

    open: Bools
    ref: SimpleNamespace = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "ref", SimpleNamespace(azimuth=np.zeros(len(self.open))))

    def overlapping_src(self, _: Ints) -> Ints:
        return np.arange(self.open.shape[1])

    def allows(self, rows: Ints, columns: Ints) -> Bools:
        return self.open[rows, columns]


class Anywhere:
    """Limits of a search without a pose: every pair is in reach."""

    def epipolar_band(self, ref_px: Floats, _: Camera, src_px: Floats, *__: object) -> Reachable:
        return Reachable(np.ones((len(ref_px), len(src_px)), np.bool_))

    def position_variance_px2(self, *_: Camera) -> float:
        return 1.0


@pytest.fixture(scope="module")
def built(shared: Path) -> Callable[..., Any]:
    """Matchers by name, with the weights there are."""

    def build(name: str, max_image_px: int = WIDTH, most: int = 2000) -> Matcher:
        weights = find_matcher_weights(name, str(optional(shared / "weights")))
        return MatcherOptions(name, max_image_px, most, weights=weights).build([])

    return build


@pytest.fixture(scope="module")
def photo(shared: Path) -> Bytes:
    """(600, 800) of a real one."""
    path = sorted((shared / "data/photos/sheffield_cross/images").iterdir())[3]
    return np.asarray(cv2.imread(str(path), cv2.IMREAD_GRAYSCALE), np.uint8)[:HEIGHT, :WIDTH]


@pytest.fixture(scope="module")
def plain(shared: Path) -> XFeat:
    """Kornia's XFeat as it is, nothing folded."""
    model = XFeat().eval()
    model.net.load_state_dict(load_file(optional(shared / "weights/xfeat_kornia.safetensors")))
    return model


def moved(name: str, image: Bytes) -> Bytes:
    return moved_by(HOMOGRAPHIES[name], image)[0]


def there(name: str, ref_px: Floats) -> Floats:
    """Where pixels are seen in the moved image."""
    at = np.column_stack([ref_px, np.ones(len(ref_px))]) @ HOMOGRAPHIES[name].T
    return at[:, :2] / at[:, 2:]


def seen_by(matcher: Matcher, ref: Bytes, src: Bytes) -> tuple[PairImage, PairImage]:
    in_ref, in_src = extract_features(matcher.extractor, [ref, src])
    return PairImage(CAMERA, ref, in_ref), PairImage(CAMERA, src, in_src)


def candidates(matcher: Matcher, views: tuple[PairImage, PairImage]) -> tuple[Floats, Floats]:
    made = matcher.find_matches(*views, None, Anywhere())
    return made.ref_px, made.src_px


# --- sparse keypoints ---


def test_on_whole_multiples_of_32_the_features_are_kornias_own(
    built: Callable[..., Any], photo: Bytes, plain: XFeat
) -> None:
    image = np.ascontiguousarray(photo[:576])
    (found,) = built("xfeat").extractor.detect([image])
    with torch.inference_mode():
        (own,) = plain.detectAndCompute(torch.from_numpy(image)[None, None].float() / 255.0, 2000, 0.05)
    assert len(found.pixels) == len(own["keypoints"]) == 2000
    apart, nearest = cKDTree(own["keypoints"].numpy()).query(found.pixels)
    same = apart == 0.0
    assert same.mean() >= 0.995
    for mine, theirs, most in (("descriptors", "descriptors", 1e-4), ("strength", "scores", 1e-4)):
        assert np.abs(getattr(found, mine) - own[theirs].numpy()[nearest])[same].max() < most
    assert (np.diff(found.strength) <= 0.0).all()


@pytest.mark.parametrize(("height", "width"), [(571, 789), (577, 801)])
def test_on_other_sizes_they_are_those_of_the_padded_image_and_none_is_in_the_padding(
    built: Callable[..., Any], photo: Bytes, plain: XFeat, height: int, width: int
) -> None:
    image = np.ascontiguousarray(np.pad(photo, ((0, 0), (0, 8)), mode="reflect")[:height, :width])
    (found,) = built("xfeat", most=4000).extractor.detect([image])
    (own,) = plain.detectAndCompute(pad_images([image]), 4000, 0.05)
    theirs = own["keypoints"].numpy()
    inside = (theirs < (width, height)).all(axis=1)
    assert not inside.all(), "the padding tempts"
    assert len(found.pixels) == pytest.approx(inside.sum(), abs=3)
    apart, _ = cKDTree(theirs[inside]).query(found.pixels)
    assert np.mean(apart == 0.0) >= 0.995
    assert found.pixels.min() >= 0.0
    assert (found.pixels <= (width - 1, height - 1)).all()
    # Resized, as kornia does it by itself, they are elsewhere.
    (resized,) = plain.detectAndCompute(torch.from_numpy(image)[None, None].float() / 255.0, 4000, 0.05)
    apart, _ = cKDTree(resized["keypoints"].numpy()).query(found.pixels)
    assert np.mean(apart < 0.5) < 0.9


@pytest.mark.parametrize("more", [5, 13])
def test_more_columns_of_border_move_no_keypoint_away_from_it(
    built: Callable[..., Any], photo: Bytes, more: int
) -> None:
    image = np.ascontiguousarray(photo[:571, :789])
    wider = np.pad(image, ((0, 0), (0, more)), mode="edge")
    (found,), (again,) = (built("xfeat").extractor.detect([one]) for one in (image, wider))
    inner = found.pixels[found.pixels[:, 0] < 789 - 64]
    assert len(inner) > 1500
    apart, _ = cKDTree(again.pixels).query(inner)
    # 13 make the padded image one cell of the coarsest level wider, and its mean grey another.
    assert np.mean(apart == 0.0) >= (0.995 if more == 5 else 0.97)


def test_a_network_with_any_weights_gives_features(tmp_path: Path) -> None:
    """It needs no download, so every machine can try its PyTorch and kornia."""
    torch.manual_seed(0)
    state = XFeatModel().state_dict()
    # A keypoint in the first pixel of each cell.
    last_bias = [name for name in state if name.startswith("keypoint_head")][-1]
    state[last_bias][0] = 10.0
    save_file(state, file := tmp_path / "random.safetensors")
    weights = WeightsFile(file, "xfeat", hashlib.sha256(file.read_bytes()).hexdigest(), None)
    image = np.random.default_rng(0).integers(0, 256, (64, 96), np.uint8)
    (found,) = XFeatExtractor(weights, CPU, [], 96, 20).detect([image])
    assert found.descriptors.shape == (20, 64)
    assert not np.any(found.pixels % 8)


def test_padding_repeats_the_last_row_and_column() -> None:
    rng = np.random.default_rng(0)
    pieces = [rng.integers(0, 256, (45, 33)).astype(np.uint8) for _ in range(2)]
    batch = pad_images(pieces)
    assert batch.shape == (2, 1, 64, 64)
    assert batch.dtype == torch.float32
    for one, piece in zip((255.0 * batch[:, 0]).round().numpy(), pieces, strict=True):
        assert np.array_equal(one[:45, :33], piece)
        assert (one[:45, 33:] == piece[:, -1:]).all()
        assert (one[45:, :33] == piece[-1:]).all()
        assert (one[45:, 33:] == piece[-1, -1]).all()
    assert pad_images([np.zeros((32, 64), np.uint8)]).shape == (1, 1, 32, 64)
    assert pad_images([np.full((1, 1), 255, np.uint8)]).eq(1.0).all()


def test_images_without_texture_and_tiny_ones_have_few_features_and_do_no_harm(built: Callable[..., Any]) -> None:
    extractor = built("xfeat").extractor
    for size in ((1, 1), (8, 300), (33, 17), (64, 64)):
        for image in (np.zeros(size, np.uint8), np.random.default_rng(0).integers(0, 255, size).astype(np.uint8)):
            (found,) = extractor.detect([image])
            assert np.isfinite(found.descriptors).all()
            assert found.descriptors.shape == (len(found.pixels), 64)
            assert (found.pixels < size[::-1]).all()
    (blank,) = extractor.detect([np.full((200, 300), 90, np.uint8)])
    assert len(blank.pixels) == 0


@pytest.mark.parametrize("name", HOMOGRAPHIES)
def test_whole_pixels_of_a_shrunk_image_become_exact_on_the_photo(
    built: Callable[..., Any], photo: Bytes, name: str
) -> None:
    src, matcher = moved(name, photo), built("xfeat", WIDTH // 2, 800)
    ref_px, src_px = candidates(matcher, seen_by(matcher, photo, src))
    true = there(name, ref_px)
    coarse = np.linalg.norm(src_px - true, axis=1)
    right = coarse < 4.0
    assert right.sum() > 200
    warps = [np.tile(np.eye(2), (len(ref_px), 1, 1))]
    n = len(ref_px)
    matches = Matches.isotropic(ref_px, src_px, np.ones(n), np.ones(n))
    found = refine_subpixel(photo, src, matches, warps, WIDTH // 2)
    assert found.inlier[right].mean() > 0.8
    fine = np.linalg.norm(found.src_px - true, axis=1)
    assert 0.4 < np.median(coarse[right]) < 2.5
    # A shift by whole pixels is an exact copy.
    assert (0.0 if name == "shift" else 0.005) < np.median(fine[right & found.inlier]) < 0.25


# --- weights ---


def stated(path: Path, network: str) -> WeightsFile:
    """A file of the user's own, with its digest."""
    return WeightsFile(path, network, hashlib.sha256(path.read_bytes()).hexdigest(), None)


@pytest.mark.parametrize(("file", "other"), [("raft-small.pth", True), ("xfeat_kornia.safetensors", False)])
def test_weights_of_another_network_and_truncated_ones_are_refused(
    shared: Path, tmp_path: Path, file: str, other: bool
) -> None:
    (right,) = find_matcher_weights("xfeat", str(optional(shared / "weights")))
    path = tmp_path / file
    data = (optional(shared / "weights") / file).read_bytes()
    path.write_bytes(data if other else data[: len(data) // 2])
    wrong = stated(path, "xfeat") if other else replace(right, path=path)
    matcher = MatcherOptions("xfeat", WIDTH, weights=(wrong,)).build([])
    with pytest.raises(InputError) as caught:
        matcher.extractor.detect([np.zeros((64, 64), np.uint8)])
    assert caught.value.code == ("E-WEIGHTS-04" if other else "E-WEIGHTS-02")
    assert caught.value.where == str(path)
    assert ("xfeat" if other else "truncated") in caught.value.message


def test_a_damaged_file_with_the_right_digest_is_refused(shared: Path, tmp_path: Path) -> None:
    """Stated by the user, so only its content can tell."""
    state = load_file(optional(shared / "weights/xfeat_kornia.safetensors"))
    name = "block3.0.layer.0.weight"
    for changed in ({**state, name: state[name][:, :3].contiguous()}, {k: v for k, v in state.items() if k != name}):
        path = tmp_path / "xfeat-mine.safetensors"
        save_file(changed, path)
        extractor = XFeatExtractor(stated(path, "xfeat"), CPU, [], WIDTH, 100)
        with pytest.raises(InputError, match="E-WEIGHTS-04") as caught:
            extractor.detect([np.zeros((64, 64), np.uint8)])
        assert name in caught.value.found


# --- memory ---


def same(found: Features, expected: Features) -> bool:
    names = ("pixels", "descriptors", "strength", "scale")
    return all(np.allclose(getattr(found, of), getattr(expected, of), atol=1e-5) for of in names)


@pytest.fixture
def pieces(photo: Bytes) -> list[Bytes]:
    return [np.ascontiguousarray(photo[top : top + 96, 300:460]) for top in (100, 220, 340)]


def test_batches_that_do_not_fit_are_halved_and_give_the_same(
    built: Callable[..., Any], pieces: list[Bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    extractor = built("xfeat", most=100).extractor
    expected = extractor.detect(pieces)
    assert not same(expected[0], expected[1])
    sizes: list[int] = []
    forward = XFeatModel.forward

    def short(self: XFeatModel, x: torch.Tensor) -> Any:
        sizes.append(len(x))
        if len(x) > 1:
            raise torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 3.4 GiB.")
        return forward(self, x)

    monkeypatch.setattr(XFeatExtractor, "batch", property(lambda _: 4))
    monkeypatch.setattr(XFeatModel, "forward", short)
    assert all(map(same, extractor.detect(pieces), expected))
    assert sizes[0] == 3
    assert 1 in sizes
    assert not any("CPU" in note for note in extractor.notes)


def test_a_gpu_without_room_leaves_it_to_the_cpu_and_the_user_is_told(
    built: Callable[..., Any], pieces: list[Bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    matcher = built("xfeat", most=100)
    expected = matcher.extractor.detect(pieces)
    views = tuple(PairImage(CAMERA, pieces[0], features) for features in (expected[0], expected[0]))
    pairs = candidates(matcher, views)
    notes: list[str] = []

    def to(model: torch.nn.Module, place: torch.device) -> torch.nn.Module:
        if place.type == "cuda":
            raise torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 3.4 GiB.")
        return model

    network = matcher.extractor
    # Frozen for users; the network that is loaded is to stay.
    for key, value in (("device", CUDA), ("notes", notes)):
        object.__setattr__(network, key, value)
    monkeypatch.setattr(network.model, "to", partial(to, network.model))
    assert matcher.extractor.batch == 8
    assert all(map(same, matcher.extractor.detect(pieces), expected))
    assert "cuda ran out of memory: 3 of 3" in notes[-1]
    assert "CPU" in notes[-1]
    for found, right in zip(candidates(matcher, views), pairs, strict=True):
        assert np.array_equal(found, right)
