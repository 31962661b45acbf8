"""Each recipe loads, says when to take it, and stands in the manual."""

from pathlib import Path

import pytest

from epitransfer.stages.engine.workflow import resolve_workflow

PROJECT = Path(__file__).parents[2]
RECIPES = sorted((PROJECT / "workflows").glob("*.toml"))


@pytest.mark.parametrize("recipe", RECIPES, ids=lambda path: path.stem)
def test_a_recipe(recipe):
    assert {"ingest", "fuse", "report"} <= resolve_workflow(recipe).sections.keys()
    assert recipe.read_text("utf-8").startswith("# When ")
    assert f"| `{recipe.stem}` |" in (PROJECT / "docs/make.md").read_text("utf-8")


@pytest.mark.parametrize("recipe", RECIPES, ids=lambda path: path.stem)
def test_a_recipe_assumes_no_country(recipe):
    sections = resolve_workflow(recipe).overrides
    keys = {key for section in sections.values() for key in section}
    assert not keys & {"geoid", "height_datum", "control_height_datum", "crs"}


def test_the_public_flights_find_their_files():
    for workflow in (PROJECT / "workflows/public").glob("*.toml"):
        ingest = resolve_workflow(workflow).overrides["ingest"]
        source = str(ingest.get("photos") or ingest["videos"])
        assert any(
            str(folder.resolve()) in source or str(folder) in source
            for folder in (PROJECT / "flights", PROJECT / "downloads")
        )
