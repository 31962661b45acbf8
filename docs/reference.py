"""Writes the pages of the documentation that come from the code: commands, settings, tables, errors and limits."""

from __future__ import annotations

import ast
import json
import re
import textwrap
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import redirect_stdout
from io import StringIO
from pathlib import Path

from epitransfer.pipeline.core import limits
from epitransfer.schemas import TABLES
from epitransfer.stages.commands.app import _OS_ERRORS, COMMANDS, run
from epitransfer.stages.commands.schema import config, select_acting

PROJECT = Path(__file__).resolve().parents[1]
# An option that so many commands have is explained once.
_SHARING_COMMANDS = 4
# The others only pass results from stage to stage.
_USERS_TABLES = ("pairs", "depths", "points", "observations", "ghosts")


def write_reference(folder: Path) -> None:
    """Writes the pages into a folder."""
    folder.mkdir(exist_ok=True)
    for page in (commands, settings, tables, errors, size_limits):
        (folder / f"{page.__name__}.md").write_text("\n".join(page()) + "\n", encoding="utf-8")


def commands() -> Iterator[str]:
    """The `--help` of each command. What most commands share stands once."""
    helps = {name: _read_help(name) for name in COMMANDS}
    counts = Counter(entry for _, entries in helps.values() for entry in entries if entry.startswith("  -"))
    shared = [entry for entry, count in counts.items() if count >= _SHARING_COMMANDS]
    yield "# All commands\n\n`epitransfer --install-completion` lets your shell complete them.\n"
    by_name = {entry.partition("\t")[0]: _wrap_entry(entry) for entry in shared}
    yield "\n".join(["## Shared options\n\n```text", *by_name.values(), "```\n"])
    first_with: dict[tuple[str, ...], str] = {}
    for name, (usage, entries) in helps.items():
        first = first_with.setdefault(entries, name)
        yield f"## {name}\n\n{COMMANDS[name][2]}\n"
        if first != name:
            yield f"It has the options of [`{first}`](#{first}).\n"
            continue
        own = [_wrap_entry(entry) for entry in entries if entry not in shared]
        flags = re.findall(r"--[a-z-]+(?=.*?\t)", "\n".join(entry for entry in shared if entry in entries))
        yield "\n".join(["```text", usage, "", *own, f"  Shared: {' '.join(flags)}", "```\n"])


def _read_help(command: str) -> tuple[str, tuple[str, ...]]:
    """The usage of a command, and its headings and options: each on one line, with a tab before its meaning."""
    with redirect_stdout(StringIO()) as printed:
        run([command, "--help"])
    usage, _, options = printed.getvalue().split("\n\n", 2)
    lines = re.sub(r"(?<=-)\n {4,}", "", options)
    lines = re.sub(r"\n {4,}", "  ", lines).splitlines()
    entries = (re.sub(r"(?<=\S) {2,}", "\t", line, count=1) for line in lines)
    return usage, tuple(re.sub(r"(?<=\S) {2,}", " ", entry) for entry in entries)


def _wrap_entry(entry: str) -> str:
    name, _, meaning = entry.partition("\t")
    if not meaning:
        return entry
    return textwrap.fill(
        meaning, 100, initial_indent=f"{name:26}  ", subsequent_indent=" " * 28, break_on_hyphens=False
    )


def settings() -> Iterator[str]:
    """All keys by stage."""
    with redirect_stdout(StringIO()) as printed:
        config(as_json=True)
    yield "# All settings\n\nWrite them into a workflow file, or use `--set stage.key=value`."
    yield "The end of a key is its unit.\n"
    for stage, keys in json.loads(printed.getvalue()).items():
        yield f"## {stage}\n\n| key | default | meaning |\n|---|---|---|"
        for key, found in select_acting(stage, keys).items():
            default = "" if found["default"] is None else f"`{json.dumps(found['default'])}`"
            yield f"| `{key}` | {default} | {_cell(found['meaning'])} |"
        yield ""


def tables() -> Iterator[str]:
    """The columns of the tables that users read."""
    yield "# Tables\n\n`epitransfer schema TABLE` prints the same for [every table of a run](../run_folder.md).\n"
    for table in map(TABLES.__getitem__, _USERS_TABLES):
        yield f"## {table.name}\n\n{table.meaning} Version {table.version}.\n"
        yield "| column | type | unit | meaning |\n|---|---|---|---|"
        for column in table.columns:
            unit = "" if column.unit in {None, "1"} else column.unit
            yield f"| `{column.name}` | {column.type} | {unit} | {_cell(column.meaning)} |"
        yield ""


def errors() -> Iterator[str]:
    """The messages of each code; those with gaps for values only if it has no other."""
    found = defaultdict(list)
    for room in ("pipeline", "stages"):
        for path in sorted((PROJECT / room).rglob("*.py")):
            for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
                if isinstance(node, ast.Call) and len(node.args) > 1 and _text(node.args[0]).startswith("E-"):
                    found[_text(node.args[0])].append(_text(node.args[1]))
                elif isinstance(node, ast.Call) and ast.unparse(node.func) == "invalid_argument":
                    found["E-API-01"].append(f"invalid {_text(node.args[0])}")
    for code, message, _ in _OS_ERRORS.values():
        found[code].append(message)
    yield "# Errors\n\nThe program prints the code in brackets, such as `error[E-RUN-01]`, with what it found."
    yield "Its hint says what to do.\n"
    for code, messages in sorted(found.items()):
        whole = [message for message in messages if "…" not in message]
        yield f"- `{code}`: {_cell('; '.join(dict.fromkeys(whole or messages[:1])))}"


def size_limits() -> Iterator[str]:
    """The largest inputs."""
    summary, _, details = str(limits.__doc__).partition("\n\n")
    yield f"# Size limits of inputs\n\n{summary}\n\n| what | at most |\n|---|---|"
    for limit in vars(limits).values():
        if isinstance(limit, limits.Limit):
            amount = f"{limit.most >> 20} MiB" if limit.what.startswith("bytes") else f"{limit.most:,}"
            yield f"| {limit.what} | {amount} |"
    yield f"\n{details}"


def _text(node: ast.expr) -> str:
    """The fixed words of a text in the code; values are dots."""
    if isinstance(node, ast.Constant):
        return str(node.value)
    if isinstance(node, ast.JoinedStr):
        return "".join(_text(part) for part in node.values)
    if isinstance(node, ast.BinOp):
        return _text(node.left) + _text(node.right)
    return "…"


def _cell(text: str) -> str:
    return text.replace("|", "\\|").replace("<", "&lt;").replace("*", "\\*")
