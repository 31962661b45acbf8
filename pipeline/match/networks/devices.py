"""Chooses the device for networks, and falls back when its memory is too small."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

import torch

from epitransfer.pipeline.core.errors import ResourceError, UsageError

Item = TypeVar("Item")
Result = TypeVar("Result")


def choose_device(name: str) -> str:
    """The device for a network; "auto" takes the first available of cuda, mps and cpu."""
    if name not in {"auto", "cpu", "cuda", "mps"}:
        raise UsageError("E-DEVICE-01", "no such device", found=name, expected="auto, cpu, cuda (NVIDIA), mps (Apple)")
    there = _available_devices()
    if name == "auto":
        return there[0]
    if name not in there:
        raise ResourceError(
            "E-DEVICE-02",
            f"the device {name} is not available for neural networks",
            found=f"{', '.join(there)}; torch {torch.__version__}",
            expected=name,
            hint="--set match.device=auto, or install PyTorch with GPU support",
        )
    return name


def _available_devices() -> list[str]:
    has = (("cuda", torch.cuda.is_available()), ("mps", torch.backends.mps.is_available()), ("cpu", True))
    return [kind for kind, is_there in has if is_there]


def run_in_batches(
    run: Callable[[Sequence[Item], torch.device], Sequence[Result]],
    items: Sequence[Item],
    device: torch.device,
    batch: int,
    notes: list[str],
) -> list[Result]:
    """Runs items through a network in batches that fit into the device's memory.

    A batch that does not fit is halved. If a single item does not fit, it and all later items run on the CPU. `run`
    must move the network to the given device; `notes` receives messages for the user.
    """
    results: list[Result] = []
    asked = max(1, batch)
    batch = asked
    while len(results) < len(items):
        part = items[len(results) : len(results) + batch]
        try:
            done = run(part, device)
        except (RuntimeError, MemoryError) as error:
            if not _is_out_of_memory(error):
                raise
            reason = str(error).splitlines()[0] if str(error) else type(error).__name__
        else:
            results.extend(done)
            continue
        # Not inside the handler, whose traceback keeps the tensors in memory.
        _empty_cache(device)
        if len(part) > 1:
            batch = len(part) // 2
            notes.append(f"{device} ran out of memory: smaller batches are used ({batch} instead of {len(part)})")
        elif device.type == "cpu":
            raise ResourceError(
                "E-DEVICE-03",
                "not enough memory for the neural network",
                found=reason,
                hint="use --jobs 1, or smaller images with --set match.max_image_px=1000",
            )
        else:
            rest = len(items) - len(results)
            notes.append(f"{device} ran out of memory: {rest} of {len(items)} items run on the slower CPU")
            device, batch = torch.device("cpu"), asked
    return results


def _is_out_of_memory(error: Exception) -> bool:
    """Whether an error is about memory; libraries below torch raise a RuntimeError with their own text."""
    words = ("out of memory", "can't allocate memory", "alloc_failed")
    return isinstance(error, torch.OutOfMemoryError | MemoryError) or any(w in str(error).lower() for w in words)


def _empty_cache(device: torch.device) -> None:
    if device.type == "cuda" and torch.cuda.is_available():
        torch.cuda.empty_cache()
    elif device.type == "mps" and torch.backends.mps.is_available():
        torch.mps.empty_cache()


def describe_device() -> str:
    """The default device of networks: the GPU's name, "mps" or "cpu only"."""
    kind = _available_devices()[0]
    return torch.cuda.get_device_name() if kind == "cuda" else {"cpu": "cpu only"}.get(kind, kind)
