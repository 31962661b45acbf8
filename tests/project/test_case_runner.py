"""What `make cases` makes of the exit code of a check."""

import pytest

from tests.support.cases import judge_check, list_checks, run_check


def test_only_a_waiting_case_may_fail_and_one_that_passes_is_named(tmp_path):
    (tmp_path / "commands").mkdir()
    for name, code in {"good": 0, "broken": 1, "known": 1, "mended": 0}.items():
        (tmp_path / "commands" / f"{name}.sh").write_text(f"echo figure of {name}; exit {code}\n")
    checks = list_checks(tmp_path)

    def judge(name):
        judge_check(name, *run_check(checks[name]), {"commands/known", "commands/mended"})

    judge("commands/good")
    with pytest.raises(AssertionError, match="figure of broken"):
        judge("commands/broken")
    with pytest.raises(pytest.xfail.Exception, match="waits: figure of known"):
        judge("commands/known")
    with pytest.raises(pytest.xfail.Exception, match="PASSES"):
        judge("commands/mended")
