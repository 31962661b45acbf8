"""The runner of `make cases`."""

from tests.support.cases import list_checks, run_checks


def test_only_a_waiting_case_may_fail_and_one_that_passes_is_named(tmp_path, capsys):
    (tmp_path / "commands").mkdir()
    for name, code in {"good": 0, "broken": 1, "known": 1, "mended": 0}.items():
        (tmp_path / "commands" / f"{name}.sh").write_text(f"exit {code}\n")
    unexpected = run_checks(list_checks(tmp_path), {"commands/known", "commands/mended"}, 2)
    assert unexpected == ["commands/broken"]
    assert "PASSES commands/mended" in capsys.readouterr().out
