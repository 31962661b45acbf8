"""The records of facts give back the JSON that they were made of."""

import json
import tarfile
from pathlib import Path

import pytest
from pydantic import ValidationError

from epitransfer.pipeline.core.facts import HeightErrors, IngestFacts, PairFacts, RefineFacts, RunFacts, ScoreFacts
from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.stages.engine.registry import STAGES


@pytest.mark.parametrize("name", ["run_folders", "scored_runs", "ingested_run"])
def test_the_facts_of_released_versions_keep_their_digests(name: str) -> None:
    with tarfile.open(Path(__file__).parents[1] / f"data/{name}.tar.gz") as archive:
        manifests = [json.load(archive.extractfile(one)) for one in archive if one.name.endswith("/manifest.json")]
    assert manifests
    for records in (manifest["stages"] for manifest in manifests):
        facts = RunFacts.from_records(records)
        for stage, record in records.items():
            assert digest_json(getattr(facts, stage).to_json()) == digest_json(record["facts"]), stage


@pytest.mark.parametrize(
    ("correction", "sigma", "prior_sigma", "determined"),
    [(2.0, 0.3, 4.0, True), (0.0, 1.0, 1.0, False), (-17.0, 1.1, 4.0, False), (3.0, 0.2, 0.2, True)],
)
def test_focal_lengths_of_earlier_versions_are_known_by_their_label(
    correction: float, sigma: float, prior_sigma: float, determined: bool
) -> None:
    error = {"unit": "%", "correction": correction, "sigma": sigma, "prior_sigma": prior_sigma}
    recorded = {"shared_errors": dict.fromkeys(("focal length", "fy / fx", "focal length, camera 2"), error)}
    facts = RefineFacts.of(recorded)
    assert [focal.determined for focal in facts.focal_lengths] == [determined] * 2
    assert facts.to_json() == recorded


def test_every_stage_has_its_record() -> None:
    assert {name: facts.stage for name, facts in RunFacts()} == {name: name for name in STAGES}


def test_none_is_absent_unless_the_fact_is_a_null() -> None:
    assert PairFacts(forward_motion=None, ground_height_m=None).to_json() == {"ground_height_m": None}
    assert RefineFacts().to_json() == {}
    assert RefineFacts(checkpoints=None, control_points=None).to_json() == {"checkpoints": None}


def test_an_empty_object_stays_empty_and_is_false() -> None:
    facts = ScoreFacts(heights=HeightErrors.of({}))
    assert facts.to_json() == {"heights": {}}
    assert facts
    assert not facts.heights


def test_merging_takes_only_the_given_facts_and_changes_neither_record() -> None:
    first = IngestFacts(files=4, sweep_points=9)
    assert (first | IngestFacts(files=5)).to_json() == {"files": 5, "sweep_points": 9}
    with pytest.raises(ValidationError, match="frozen"):
        first.files = 5
