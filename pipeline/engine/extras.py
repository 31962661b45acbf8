"""Packages that only some commands need, and how to install them."""

from __future__ import annotations

import importlib.util
import os
import shlex
import sys
from collections.abc import Mapping
from dataclasses import dataclass

from pipeline.engine.errors import MissingDependencyError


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
    "bags": Extra("ROS and MCAP bags", ("rosbags", "mcap", "mcap_protobuf", "lz4", "zstandard")),
    # Before `baselines`, which needs some of the same packages.
    "networks": Extra("neural matchers", ("torch", "kornia", "safetensors", "pooch", "requests")),
    "baselines": Extra("depth networks to compare with", ("transformers", "huggingface_hub")),
    "dask": Extra("runs on a Dask cluster", ("distributed",)),
    "gis": Extra("exports to COPC", ("copclib",)),
    "http": Extra("photos, logs and tiles on web servers", ("aiohttp",)),
    "mavlink": Extra("telemetry logs (.tlog)", ("pymavlink",)),
    "s3": Extra("photos, logs and tiles in S3 storage", ("s3fs",)),
    "video": Extra("videos", ("av",)),
}


def install_command(extra: str) -> str:
    """The command that installs the packages of an extra."""
    pip = "pip" if os.environ.get("VIRTUAL_ENV") == sys.prefix else f"{shlex.quote(sys.executable)} -m pip"
    return f"{pip} install 'epitransfer[{extra}]'"


def missing_package_error(error: ModuleNotFoundError) -> MissingDependencyError | None:
    """The error to show if an optional package is missing; None if it belongs to no extra."""
    package = (error.name or "").partition(".")[0]
    for name, extra in EXTRAS.items():
        if package in extra.modules:
            return MissingDependencyError(
                "E-INSTALL-01",
                f"{extra.purpose} need more packages",
                found=f"{package} is not installed",
                hint=install_command(name),
            )
    return None
