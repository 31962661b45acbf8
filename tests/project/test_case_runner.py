"""What `make cases` makes of the exit code of a check."""

import pytest

from tests.support.cases import judge_check, list_checks, read_waiting, run_check
from tests.support.real_data import PROJECT


def test_only_a_waiting_case_may_fail_and_one_that_passes_is_named(tmp_path):
    (tmp_path / "commands").mkdir()
    for name, code in {"good": 0, "broken": 1, "known": 1, "mended": 0, "lake": 1}.items():
        (tmp_path / "commands" / f"{name}.sh").write_text(f"echo figure of {name}; exit {code}\n")
    checks = list_checks(tmp_path)
    (tmp_path / "waiting.txt").write_text("# A comment\ncommands/known\ncommands/mended\ncommands/lake Still water\n")

    def judge(name):
        judge_check(name, *run_check(checks[name]), read_waiting(tmp_path / "waiting.txt"))

    judge("commands/good")
    with pytest.raises(AssertionError, match="figure of broken"):
        judge("commands/broken")
    with pytest.raises(pytest.xfail.Exception, match="waits: figure of known"):
        judge("commands/known")
    with pytest.raises(pytest.xfail.Exception, match="PASSES"):
        judge("commands/mended")
    with pytest.raises(pytest.xfail.Exception, match="known limit 'Still water': figure of lake"):
        judge("commands/lake")


def test_the_manual_states_each_limit_that_excuses_a_case():
    page = (PROJECT / "docs" / "known_limits.md").read_text("utf-8")
    assert [limit for limit in read_waiting().values() if limit and f"- **{limit}**" not in page] == []
