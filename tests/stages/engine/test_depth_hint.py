"""The hint for depths near the trifocal plane gives valid settings."""

import re

from epitransfer.pipeline.depth.estimation import NEAR_TRIFOCAL_PLANE, DepthLimits
from epitransfer.pipeline.depth.refusals import explain_no_depths
from epitransfer.stages.engine.config import parse_overrides
from epitransfer.stages.engine.registry import CONFIG_MODELS
from epitransfer.stages.engine.workflow import resolve_settings


def test_the_hint_chooses_the_adaptive_view():
    error = explain_no_depths({NEAR_TRIFOCAL_PLANE: 100}, None, DepthLimits(0.25, 100.0, 4.0), is_adjusted=False)
    hinted = parse_overrides(re.findall(r"--set (\S+)", error.hint), CONFIG_MODELS)
    fixed = {"depth": {"methods": ["epitransfer-lateral"], "virtual_view": "lateral"}}
    depth = resolve_settings([("workflow", fixed), ("command line", hinted)]).sections["depth"]
    assert (depth.methods, depth.virtual_view) == (("epitransfer",), "adaptive")
