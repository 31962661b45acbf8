"""`epitransfer doctor`: checks the installation and the machine."""

from __future__ import annotations

import importlib.metadata
import json
import platform
import shutil
from pathlib import Path
from typing import Annotated

import pyproj
import typer

from epitransfer.pipeline.core.errors import MissingDependencyError, MissingInformationError
from epitransfer.pipeline.core.extras import EXTRAS, install_command
from epitransfer.pipeline.core.geodesy.grids import downloaded_grids
from epitransfer.pipeline.core.geodesy.vertical_datums import Geoid
from epitransfer.pipeline.core.workers.machine import default_jobs, usable_cores, usable_memory_bytes
from epitransfer.pipeline.inputs.readers.gps_time import LEAP_SECONDS_VALID_UNTIL
from epitransfer.pipeline.match.networks.weights import NETWORKS_BY_MATCHER, find_weights
from epitransfer.pipeline.score.baseline_models import BASELINES, find_model_folder
from epitransfer.stages.commands.json_output import format_json

PACKAGES = ("numpy", "numba", "scipy", "opencv-python-headless", "pyarrow", "pyproj", "laspy", "lazrs", "pydantic")
CHECKED_GEOIDS = ("egm96", "egm2008")


def command(as_json: Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")] = False) -> None:
    """Checks versions, optional packages, weights, PROJ grids, GPU, disk and memory."""
    found = {
        "python": platform.python_version(),
        "packages": {name: importlib.metadata.version(name) for name in PACKAGES},
        "optional": {
            name: "installed" if extra.is_installed else f"missing; for {extra.purpose}: {install_command(name)}"
            for name, extra in EXTRAS.items()
        },
        "weights": {"/".join(networks): _weights_status(networks) for networks in NETWORKS_BY_MATCHER.values()},
        "baselines": {
            name: str(find_model_folder(name) or f"missing: epitransfer models fetch {name}") for name in BASELINES
        },
        "torch_device": _describe_device(),
        "proj": {
            "version": pyproj.proj_version_str,
            "grids": {name: _grid_status(name) for name in CHECKED_GEOIDS},
            "downloaded": ", ".join(downloaded_grids()) or "none",
        },
        "leap_seconds_known_until": f"{LEAP_SECONDS_VALID_UNTIL:%Y-%m-%d}",
        "cores": usable_cores(),
        "memory_gib": round(usable_memory_bytes() / 2**30, 1),
        "default_jobs": default_jobs(),
        "disk_free_gib": round(shutil.disk_usage(Path.cwd()).free / 2**30, 1),
    }
    if as_json:
        typer.echo(format_json(found))
        return
    for name, value in found.items():
        if isinstance(value, dict):
            typer.echo(name)
            for key, entry in value.items():
                typer.echo(f"  {key:<24}{json.dumps(entry) if isinstance(entry, dict) else entry or 'missing'}")
        else:
            typer.echo(f"{name:<26}{value}")


def _describe_device() -> str:
    if not EXTRAS["networks"].is_installed:
        return "none"
    # torch takes seconds to import.
    from epitransfer.pipeline.match.networks.devices import describe_device  # noqa: PLC0415

    return describe_device()


def _grid_status(datum: str) -> str:
    try:
        Geoid.from_setting(None, datum).undulation(0.0, 0.0)
    except MissingInformationError as error:
        return f"missing: {error.hint.partition(';')[0]}"
    return "installed"


def _weights_status(networks: tuple[str, ...]) -> str:
    try:
        return str(find_weights(networks).path)
    except MissingDependencyError as error:
        return f"missing: {error.hint.partition(';')[0]}"
