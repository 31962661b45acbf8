"""The recipes of `workflows/`, with the inputs of a user's folder in place of their sample paths."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from importlib import resources

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.stages.commands.folder_inputs import SECTION_OF_INPUT

TRIALS = "trials"
"""The recipe that is a Makefile for any workflow."""
PLAIN_RECIPE = """\
# Each section is one stage. `epitransfer config` lists their settings.
[ingest]
[pair]
[match]
[refine]
[depth]
[fuse]
# [dense]
[report]

# What a delivery needs. A map that fails gets its report but no files, and `make` fails.
# [accept]
# verdict = "good"
# horizontal_m = 0.1
# vertical_m = 0.1
# within_m = 0.05
# coverage = 0.8
# measured = true
"""
_MOUNT = (
    "# For a camera without a gimbal; the lever arm leads forward, right and down to it:",
    "# mount = { pitch_deg = -90, lever_arm_m = [0, 0, 0] }",
)
_SETTING = re.compile(r"(?P<off># )?(?P<key>\w+) = ")


def read_workflows_file(name: str) -> str:
    """The text of a file in `workflows/`, which a wheel has too."""
    return (resources.files("epitransfer.workflows") / name).read_text("utf-8")


def find_recipe(text: str) -> str:
    """The name of a recipe, which may be given with the suffix of its file."""
    files = (file.name for file in resources.files("epitransfer.workflows").iterdir())
    known = sorted([TRIALS, *(name.removesuffix(".toml") for name in files if name.endswith(".toml"))])
    name = text.removesuffix(".toml").removesuffix(".mk")
    if name not in known:
        raise UsageError("E-INIT-03", "unknown recipe", where="--recipe", found=text, expected=", ".join(known))
    return name


@dataclass(frozen=True, slots=True)
class FilledRecipe:
    """A workflow for the files of a folder."""

    text: str
    missing: Sequence[str]  # the inputs that the recipe names, and the folder lacks
    unused: Sequence[str]  # those that the folder has, and whose line is only a comment


def fill_recipe(recipe: str, inputs: Mapping[str, Sequence[str]], *, has_scans: bool = False) -> FilledRecipe:
    """`inputs` are paths by their key. `has_scans`: a bag has LiDAR scans, so that a score needs no tiles."""
    lines = recipe.splitlines()
    if "lidar" in inputs and "[score]" not in lines:
        lines.insert(lines.index("[report]"), "[score]")
    keys = {match["key"] for match in map(_SETTING.match, lines) if match}
    if "logs" in inputs and "mount" not in keys:
        first = lines.index("[ingest]") + 1
        lines[first:first] = _MOUNT
    for key in reversed([key for key in inputs if key not in keys]):
        # Scripts add control points to the new file, and TOML allows each key once.
        line = f"# {key} = " if key == "control_points" else f"{key} = "
        lines.insert(lines.index(f"[{SECTION_OF_INPUT[key]}]") + 1, line)

    filled = []
    missing = []
    unused = []
    section = ""
    for line in lines:
        section = line if line.startswith("[") else section
        match = _SETTING.match(line)
        key = match["key"] if match else ""
        is_active = bool(match and not match["off"])
        # The other settings of a recipe's [ingest] describe the sample, and those of its [score] need tiles.
        is_off = is_active and (section == "[ingest]" or (section == "[score]" and "lidar" not in inputs))
        if key in inputs:
            filled.append(f"{'' if is_active else '# '}{key} = {_format_paths(inputs[key])}")
            unused += [] if is_active else [key]
        elif is_active and key in SECTION_OF_INPUT:
            filled.append(f'# {key} = "PATH"')
            missing.append(key)
        elif is_off or (line == "[score]" and "lidar" not in inputs and not has_scans):
            filled.append(f"# {line}")
        else:
            filled.append(line)
    return FilledRecipe("\n".join(filled) + "\n", missing, unused)


def _format_paths(paths: Sequence[str]) -> str:
    return json.dumps(paths if paths[1:] else paths[0], ensure_ascii=False)
