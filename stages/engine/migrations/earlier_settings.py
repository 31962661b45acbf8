"""Settings of earlier versions, and what they mean today."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import PurePath
from typing import Any

from epitransfer.pipeline.core.settings import is_path_field
from epitransfer.stages.engine.config import ConfigModels, Sections

_KEYS: Mapping[tuple[str, str], str] = {
    ("match", "ratio"): "each matcher has its own test for ambiguous matches; match.consensus_px sets how strict "
    "the choice of inliers is",
    ("refine", "calibrate"): 'refine.mode = "flight" always refines the lens, within the accuracy of its source',
    ("score", "dense_points"): 'score.correspondence = "dense" sets the number of pixels itself',
}
# The successors of matchers, and of their networks and files.
MATCHERS: Mapping[str, str] = {"xfeat-star": "xfeat", "xfeat-lighterglue": "xfeat"}
NETWORKS: Mapping[str, str] = dict.fromkeys(
    ("lighterglue", "xfeat-lighterglue.pt", "xfeat_lighterglue_L3_kornia.safetensors"), "xfeat"
)


def translate_settings(given: Sections) -> tuple[Sections, list[str]]:
    """The settings in today's terms, and a note on each change."""
    sections, notes = {name: dict(section) for name, section in given.items()}, []
    for (name, key), successor in _KEYS.items():
        if key in sections.get(name, {}):
            del sections[name][key]
            notes.append(f"{name}.{key} is no longer used: {successor}")
    match = sections.get("match", {})
    if isinstance(matcher := match.get("matcher"), str) and matcher in MATCHERS:
        match["matcher"] = MATCHERS[matcher]
        notes.append(f'match.matcher = "{matcher}" is replaced by its successor "{MATCHERS[matcher]}"')
    weights = match["weights"] if isinstance(match.get("weights"), list) else [match.get("weights")]
    if unused := [file for file in weights if isinstance(file, str) and PurePath(file).name in NETWORKS]:
        match["weights"] = [file for file in weights if file not in unused]
        notes.append(f"match.weights: {', '.join(unused)} is no longer needed")
    return sections, notes


def mend_stored_limits(stored: Sections) -> Sections:
    """A stored `[accept]` with the meaning that it had. Earlier versions took what is an error today."""
    if "accept" not in stored:
        return stored
    limits = {key: value for key, value in stored["accept"].items() if key.endswith("_m") or key == "coverage"}
    accept = {**stored["accept"], **{key: float(value) for key, value in limits.items() if isinstance(value, bool)}}
    accept |= {key: value.replace(",", ".") for key, value in limits.items() if isinstance(value, str)}
    if not any(value for key, value in limits.items() if key != "coverage"):
        accept.pop("measured", None)
    return {**stored, "accept": accept}


def guess_typed(manifest: Mapping[str, Any], now: Sections, models: ConfigModels) -> Sections:
    """What a workflow file had when an earlier version read it, which stored only the values that it used.

    What the manifest cannot tell counts as it is `now`: paths, lists of files, and keys that were given by hand.
    """
    typed = {name: dict(section) for name, section in now.items()}
    for name, used in manifest["source"].get("sections", {}).items():
        by_hand = manifest["workflow"].get(name, {}).keys() - used.keys()
        for key, field in models[name].model_fields.items() if name in typed else ():
            if not (is_path_field(field) or key == "files" or key in by_hand):
                typed[name][key] = used.get(key)
    return typed
