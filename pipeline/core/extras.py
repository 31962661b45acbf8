"""Packages that only some commands need, and how to install them."""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from importlib import metadata

from epitransfer.pipeline.core.errors import MissingDependencyError, quote


@dataclass(frozen=True, slots=True)
class Extra:
    """Optional packages that are installed together."""

    purpose: str
    modules: tuple[str, ...]

    @property
    def is_installed(self) -> bool:
        """Whether all its packages are installed."""
        return all(importlib.util.find_spec(module) for module in self.modules)


EXTRAS: Mapping[str, Extra] = {
    # Before `baselines`, which needs some of the same packages.
    "networks": Extra("neural matchers", ("torch", "kornia", "safetensors", "pooch", "requests")),
    "baselines": Extra("depth networks to compare with", ("transformers", "huggingface_hub")),
    "dask": Extra("runs on a Dask cluster", ("distributed",)),
    "dji": Extra("encrypted DJI flight records", ("pydjirecord",)),
    "gis": Extra("exports to COPC", ("copclib",)),
    "http": Extra("photos, logs and tiles on web servers", ("aiohttp",)),
    "pdf": Extra("reports as PDF", ("typst",)),
    "s3": Extra("inputs and outputs in S3 storage", ("s3fs",)),
    "video": Extra("videos", ("av",)),
    "webmap": Extra("web maps", ("dash_model_viewer", "pydeck", "typst")),
}


def install_command(extra: str) -> str:
    """The command that installs the packages of an extra. It names them, because EpiTransfer is not on PyPI."""
    listed = (line.partition(";") for line in metadata.requires("epitransfer") or ())
    packages = " ".join(quote(name.strip()) for name, _, marker in listed if f"'{extra}'" in marker.replace('"', "'"))
    python = quote(sys.executable)
    # The environments that uv makes have no pip.
    if importlib.util.find_spec("pip") is None:
        return f"uv pip install --python {python} {packages}"
    return f"{python} -m pip install {packages}"


def missing_package_error(error: ModuleNotFoundError) -> MissingDependencyError | None:
    """The error to show if an optional package is missing; None if it belongs to no extra."""
    package = (error.name or "").partition(".")[0]
    for name, extra in EXTRAS.items():
        if package in extra.modules:
            return MissingDependencyError(
                "E-INSTALL-01",
                f"{extra.purpose} need more packages",
                found=f"{package} is not installed",
                expected=f"the packages of epitransfer[{name}]",
                hint=install_command(name),
            )
    return None
