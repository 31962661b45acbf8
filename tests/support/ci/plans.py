"""The steps of a landing, of a release, and of the newest libraries."""

import json
import subprocess
import sys
import tomllib

from tests.support.ci.changes import choose_test_files, list_changes
from tests.support.ci.journal import read_journals
from tests.support.ci.steps import Step
from tests.support.real_data import PROJECT

# Add one when a part takes more than twelve minutes on two cores.
PARTS = 10
# CPU seconds for the slow tests of what has changed: seven minutes on two cores.
_CHANGES_BUDGET_S = 840.0
TURN = PROJECT / ".ci/turn.toml"
TIMES = PROJECT / ".ci/test_times.json"

# Each test has the marks of exactly one of these three.
QUICK = "not (slow or real or costly or large)"
ALWAYS = "landing and (slow or real) or (costly or large) and not (slow or real)"
IN_TURN = "(slow or real) and not landing"

# One real use of each extra in pipeline/core/extras.py.
USES_OF_EXTRAS = {
    "baselines": "tests/score/test_monodepth.py::test_depths_at_pixels_of_a_photo",
    "dask": "tests/stages/engine/test_whole_run.py::test_a_dask_cluster_gives_the_same_bytes",
    "dji": "tests/inputs/readers/logs/test_dji_record.py::test_keys_are_fetched_only_when_asked_and_then_kept",
    "gis": "tests/products/exports/test_export.py::TestCopc",
    "http": "tests/inputs/readers/test_web_server.py::test_photos_on_a_web_server_give_the_same_frames",
    "networks": "tests/match/networks/test_xfeat.py::test_a_network_with_any_weights_gives_features",
    "pdf": "tests/products/report/test_customer_report.py::test_the_pdf_draws_checkpoints_and_ends_with_the_lens",
    "s3": "tests/core/test_object_storage.py::test_a_flight_in_a_bucket_gives_the_same_bytes",
    "video": (
        "tests/ingest/georeferencing/test_ingest_video.py::test_a_video_of_the_example_flight_is_paired_and_matched"
    ),
    "webmap": "tests/products/report/test_web_map.py::test_the_site_has_its_pdf_and_the_licences",
}

_RUN_WITH_A_NETWORK = "tests/stages/commands/test_matchers_cli.py::test_a_black_photo_has_no_inliers_by_a_network"

_LINT = Step("lint", ("make", "--keep-going", "lint"))
_MANUAL = Step("manual", ("make", "docs"))
_QUICK = Step("quick", ("make", "test"))


def _call_pytest(jobs, *arguments):
    return sys.executable, "-m", "pytest", "-n", str(jobs), "--dist", "worksteal", *arguments


def select_part(part, parts=PARTS, times=TIMES):
    """The arguments of pytest for one part of the slow tests and cases."""
    return "-m", IN_TURN, "--splits", str(parts), "--group", str(part), "--durations-path", str(times)


def plan_landing(jobs, folder, notes):
    """Yields each step when the one before has run, since the last leaves out what the others have tested."""
    turn = tomllib.loads(TURN.read_text("utf-8"))
    base = turn["base"]
    part = turn["part"]
    notes.append(f"This turn has part {part} of {PARTS}, and the changes since {base}.")
    notes.append("The work for the next landing begins with `make next-turn`.")
    yield _LINT
    yield _MANUAL
    yield _QUICK
    yield Step("always", _call_pytest(jobs, "-m", ALWAYS))
    yield Step(f"part-{part}", _call_pytest(jobs, *select_part(part)))

    try:
        changes = list_changes(PROJECT, base)
    except (OSError, subprocess.CalledProcessError):
        notes.append(f"NOT RUN: the tests of the changes, because Git does not find {base}.")
        return
    seconds = json.loads(TIMES.read_text("utf-8"))
    done = {result.test for result in read_journals(folder)}
    chosen, left_out = choose_test_files(PROJECT, changes, seconds, done, _CHANGES_BUDGET_S)
    if left_out:
        notes.append(f"NOT RUN: the slow tests of {len(left_out)} files did not fit. This command runs them:")
        notes.append(f"  make test-slow TESTS='{' '.join(left_out)}'")
    if chosen:
        # Their other tests have run in the steps before.
        yield Step("changes", _call_pytest(jobs, *chosen))


def plan_release(jobs):
    """All checks. Each step can also run alone, on a machine of its own."""
    return [
        _LINT,
        _MANUAL,
        # The share of lines needs all its tests in one run.
        Step("coverage", ("make", "coverage"), resumes=False),
        Step("always", _call_pytest(jobs, "-m", "landing and (slow or real)")),
        *(Step(f"part-{part}", _call_pytest(jobs, *select_part(part))) for part in range(1, PARTS + 1)),
    ]


def plan_extras(jobs):
    """What a user relies on who installs without our pins."""
    uses = _call_pytest(jobs, *USES_OF_EXTRAS.values())
    # These need weights, which a machine may lack.
    networks = _call_pytest(jobs, "tests/match/networks", _RUN_WITH_A_NETWORK)
    return [Step("extras", uses, may_skip=False), Step("networks", networks), _QUICK]
