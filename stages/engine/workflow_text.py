"""Parses TOML as people type it: with Windows paths, folders named by a date, and the quotes of a word processor."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Collection
from typing import Any

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.limits import NESTING, check_limit

# A text that is not closed is one piece too, so that the time stays linear.
_TOKEN = re.compile(
    r'''(?P<text>"""(?:[^"\\]++|\\.|"(?!""))*+"{0,5}|"(?:[^"\\\n]++|\\.)*+"?'''
    r"""|'''(?:[^']++|'(?!''))*+'{0,5}|'[^'\n]*+'?)"""
    r'|[\u201c-\u201e](?P<curly>[^"\u201c-\u201e\n]*+)["\u201c\u201d]'
    r"|[\u2018\u201a](?P<curly_single>[^\u2018-\u201a\n]*+)[\u2018\u2019]"
    r"""|(?P<comment>\#[^\n]*+)|(?P<space>[^\S\n]++)|(?P<word>[^\s"'\#=,\[\]{}]++)|.""",
    re.DOTALL,
)
# In a path, only these escapes are meant as such: the \f of "data\flight" is no form feed.
_ESCAPED_PATH = re.compile(
    r'"(?:[^"\\\n]++|\\[\\"]|\\u[0-9a-fA-F]{4}|\\U000[0-9a-fA-F]{5})*+"(?=[^\S\n]*+(?:[,\]}#\n]|$))'
)
_PLAIN_PATH = re.compile(r'"(?P<plain>[^"\n]{1,32767}+)"')
_MINUS = str.maketrans("\u2212\u2013", "--")
MAX_SHOWN_CHARACTERS = 200
# The usual slips in a line, and what to write instead.
_HINTS = (
    (r"=\s*[-+]?\d+,\d", "write numbers with a decimal point: 1.5, not 1,5"),
    (r"=\s*[-+]?[\d.]+\s*[a-zA-Z°%]+\s*(#|$)", "write the number without its unit"),
    (r"=\s*(True|False|TRUE|FALSE)\b", "write true or false in small letters"),
    (r"=\s*(#|$)", "give a value, or remove the line"),
    (r"^\s*(;|//)", "begin a comment with #"),
    (r"^\s*\w+\s*:", "write key = value"),
    (r"\\", "put a text with backslashes in single quotes"),
    (r"=\s*(?!true|false)[^\s\d\"'\[{+-]", 'put text in quotes: key = "text"'),
)


def parse_toml(text: str, where: str, text_keys: Collection[str], path_keys: Collection[str]) -> dict[str, Any]:
    """Parses a workflow. Values of `text_keys` are never numbers or dates; `path_keys` keep their backslashes."""
    try:
        return tomllib.loads(_strict_toml(text, where, text_keys, path_keys))
    except ValueError as error:
        # After the semicolon Python suggests a change to its own settings.
        found = str(error).partition(";")[0]
        number = re.search(r"at line (\d+)", found)
        lines = text.rstrip().split("\n")
        line = lines[min(int(number[1]), len(lines)) - 1 if number else -1][:MAX_SHOWN_CHARACTERS].strip()
        hint = next((hint for pattern, hint in _HINTS if re.search(pattern, line)), "")
        raise UsageError(
            "E-CONFIG-02", "the workflow file is not valid TOML", where=where,
            found=f"{found[:MAX_SHOWN_CHARACTERS]}: {''.join(filter(str.isprintable, line))}",
            expected="lines such as [section] and key = value; each section and key only once", hint=hint,
        ) from error  # fmt: skip


def _strict_toml(text: str, where: str, text_keys: Collection[str], path_keys: Collection[str]) -> str:
    """The same lines in strict TOML. Refuses deep nesting, on which the parser needs quadratic time."""
    out: list[str] = []
    key = last = ""
    at = depth = dots = 0
    while at < len(text):
        path = (_ESCAPED_PATH.match(text, at) or _PLAIN_PATH.match(text, at)) if key in path_keys else None
        match: Any = path or _TOKEN.match(text, at)
        piece, kind, at = match[0], match.lastgroup, match.end()
        if kind in {"plain", "curly", "curly_single"}:
            piece = json.dumps(match[kind], ensure_ascii=False)
        elif kind == "space":
            piece = " "
        elif kind == "word":
            last, dots = piece, dots + piece.count(".")
            is_name = key in text_keys and piece[0].isdigit()
            piece = json.dumps(piece, ensure_ascii=False) if is_name else piece.translate(_MINUS)
        elif kind == "text":
            last = piece[1:-1]
        elif kind is None:
            dots = 0
            depth += (piece in "[{") - (piece in "]}")
            if piece == "=":
                key = last.rpartition(".")[2]
            elif piece.isspace() and depth <= 0:
                key = ""
        check_limit(NESTING, max(depth, dots), where)
        out.append(piece)
    return "".join(out)
