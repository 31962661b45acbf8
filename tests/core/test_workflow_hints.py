"""A hint's line for the workflow file sets what its option sets."""

import re
from contextvars import copy_context

import pytest

from epitransfer.pipeline.core.workflow_hints import WORKFLOW_FILE, list_workflow_lines
from epitransfer.stages.engine.config import load_workflow, parse_overrides, resolve_configuration
from epitransfer.stages.engine.registry import CONFIG_MODELS


@pytest.mark.parametrize(
    ("hint", "setting"),
    [
        ("allow more: --set depth.max_range_m=80.5; or fly lower", "depth.max_range_m=80.5"),
        ("(try --set refine.mode=flight).", "refine.mode=flight"),
        (
            "--set 'ingest.mount={pitch_deg=-90, lever_arm_m=[0, 0, 1]}'",
            "ingest.mount={pitch_deg=-90,lever_arm_m=[0,0,1]}",
        ),
        ("--set pair.baseline_m='[1.5, 9]'", "pair.baseline_m=[1.5,9]"),
        ("as in --set score.lidar_crs=EPSG:32617+5703, or else", "score.lidar_crs=EPSG:32617+5703"),
        ("--set refine.control_points='flight/my list.txt'", "refine.control_points=flight/my list.txt"),
    ],
)
def test_the_line_means_the_option(hint, setting, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    workflow = tmp_path / "flight" / "flight.toml"
    workflow.parent.mkdir()
    workflow.with_name("my list.txt").touch()
    assert list_workflow_lines(hint) == []
    command = copy_context()
    command.run(WORKFLOW_FILE.set, workflow)
    (line,) = command.run(list_workflow_lines, hint)
    workflow.write_text("\n".join(re.fullmatch(r"  in flight.toml, under (\[\w+\]): (.*)", line).groups()))
    assert load_workflow(workflow, CONFIG_MODELS) == parse_overrides([setting], CONFIG_MODELS)


def test_choices_have_any_letter_case():
    def resolve(*settings):
        return resolve_configuration([("", parse_overrides(settings, CONFIG_MODELS))], CONFIG_MODELS)

    settings = "refine.mode=None", 'depth.methods=["DLT"]', "depth.max_range_m=AUTO", "accept.verdict=Good"
    assert resolve(*settings) == resolve(*map(str.lower, settings))
    (file,) = resolve('export.files=[{to="Dense", product="Dense"}]').value("export.files")
    assert (file.to, file.product) == ("Dense", "dense")
