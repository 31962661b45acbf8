"""`init --recipe` starts from a recipe, with the inputs of the folder."""

import re
import shutil
import tomllib

import pytest

from epitransfer import open_run
from epitransfer.stages.commands.recipes import fill_recipe, read_workflows_file
from epitransfer.stages.engine.run_folder import RunFolder
from epitransfer.stages.engine.workflow import check_sections, resolve_workflow, select_stages
from tests.support.flights import epitransfer, tree
from tests.support.real_data import PROJECT

RECIPES = sorted(file.stem for file in (PROJECT / "workflows").glob("*.toml"))
ALL_INPUTS = {"photos": ["a", "b"], "logs": ["f.BIN"], "lidar": ["tiles"], "control_points": ["gcp.txt"]}


@pytest.fixture
def folder(small_flight, tmp_path):
    shutil.copytree(small_flight / "photos", tmp_path / "card")
    return tmp_path


def read_workflow(folder):
    return tomllib.loads((folder / "flight.toml").read_text("utf-8"))


@pytest.mark.parametrize("name", RECIPES)
@pytest.mark.parametrize("inputs", [{"photos": ["a", "b"]}, {"bags": ["a", "b"]}, ALL_INPUTS])
def test_a_recipe_names_the_inputs_of_the_folder_and_nothing_of_its_sample(name, inputs, tmp_path):
    text = fill_recipe(read_workflows_file(f"{name}.toml"), inputs).text
    (tmp_path / "flight.toml").write_text(text, "utf-8")
    configuration = resolve_workflow(tmp_path / "flight.toml")
    assert ("score" in configuration.sections) == ("lidar" in inputs)
    check_sections(RunFolder(tmp_path / "run"), configuration, select_stages(configuration, None, None))
    workflow = read_workflow(tmp_path)
    of_ingest = {
        key: paths if paths[1:] else paths[0] for key, paths in inputs.items() if key in ("photos", "bags", "logs")
    }
    assert workflow["ingest"] == of_ingest
    assert ("control_points" in workflow["refine"]) == (name == "control_points" and "control_points" in inputs)
    assert "../" not in text


def test_the_scans_of_a_bag_keep_the_score():
    filled = fill_recipe(read_workflows_file("paper.toml"), {"bags": ["a.mcap"]}, has_scans=True)
    assert tomllib.loads(filled.text)["score"] == {}


def test_an_unknown_recipe_lists_the_known_ones_and_writes_nothing(folder):
    before = tree(folder)
    done = epitransfer("init", folder, "--recipe", "public/chia")
    assert (done.returncode, tree(folder)) == (2, before)
    assert all(name in done.stderr for name in (*RECIPES, "trials"))


def test_a_recipe_replaces_no_workflow_and_says_so(folder):
    epitransfer("init", folder)
    before = tree(folder)
    assert "paper is not applied" in epitransfer("init", folder, "--recipe", "paper").stderr
    assert tree(folder) == before
    (folder / "flight.toml").rename(folder / "earlier.toml")
    assert "not applied" not in epitransfer("init", folder, "--recipe", "paper").stderr
    assert read_workflow(folder)["report"] == {"paper": True}


def test_the_note_on_missing_tiles_leads_to_a_score(folder):
    notes = epitransfer("init", folder, "--recipe", "paper").stderr
    assert "no LiDAR tiles" in notes
    text = (folder / "flight.toml").read_text("utf-8")
    before, section, after = re.split(r"(?s)(# \[score\].*?\n\n)", text)
    section = re.sub(r"(?m)^# ", "", section).replace("PATH", "tiles")
    assert tomllib.loads(before + section + after)["score"] == {"lidar": "tiles", "find_shift": True}


def test_a_season_takes_a_recipe_without_inputs_but_no_trials(tmp_path):
    (tmp_path / "cards").mkdir()
    assert epitransfer("init", tmp_path, "--recipe", "trials").returncode == 2
    assert epitransfer("init", tmp_path, "--recipe", "deliverables").returncode == 0
    season = tomllib.loads((tmp_path / "season.toml").read_text("utf-8"))
    assert season["ingest"] == {}
    assert {"to": "terrain.tif", "product": "terrain"} in season["export"]["files"]
    assert "paper is not applied" in epitransfer("init", tmp_path, "--recipe", "paper").stderr


@pytest.mark.slow
def test_the_recipe_of_the_paper_gives_its_table_and_figures_in_the_report(folder, small_flight):
    shutil.copytree(small_flight / "lidar", folder / "lidar")
    shutil.copy(small_flight / "gcp_list.txt", folder)
    assert epitransfer("init", folder, "--recipe", "paper").returncode == 0
    done = epitransfer("run", "flight.toml", "--out", "run", "--jobs", 1, cwd=folder)
    assert done.returncode == 0, done.stderr
    page = (folder / "run/report/index.html").read_text("utf-8")
    section = re.search(r'(?s)<section id="paper".*?</section>', page)[0]
    shown = re.findall(r"<td>(.*?)</td>", re.search(r"AbsRel ↓</th>(.*)", section)[1])
    rows = open_run(folder / "run").table("common_scores").to_pylist()
    errors = {row["method"]: f"{row['abs_rel']:.4f}" for row in rows if row["basis"] == "registered"}
    assert shown == [errors[name] for name in ("epitransfer", "dlt", "epitransfer-lateral")]
    assert all(f'id="{key}"' in page for key in ("paper-depths-3", "paper-masks-1", "sensitivity-yaw"))
