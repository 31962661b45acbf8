"""Decodes text files in the encodings that editors and spreadsheets save."""

from __future__ import annotations

import chardet
from chardet.registry import lookup_encoding

_WINDOWS = "cp1252"
_UNICODE = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")


def decode_text(data: bytes, declared: str = "") -> str:
    """The text without byte order marks, and with Unix line ends. `declared` is the code page that the file names."""
    text = data.decode(find_encoding(data, declared), "replace")
    if "\r" in text:
        text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace("\r", "\n")
    # Cards fill the rest of an interrupted file with zeros; DOS ends a file with Ctrl-Z.
    return text.replace("\ufeff", "").rstrip("\0\x1a")


def find_encoding(data: bytes, declared: str = "") -> str:
    """UTF-8, UTF-16 or UTF-32; else the declared code page, or Windows-1252."""
    named = lookup_encoding(declared) or _WINDOWS
    # Editors keep a declaration when they change the encoding, so one of Unicode says nothing.
    code_page = _WINDOWS if named.startswith(("utf", "ascii")) else named
    found = chardet.detect(
        data,
        include_encodings=[*_UNICODE, code_page],
        no_match_encoding=code_page,
        max_bytes=len(data) + 1,
        prefer_superset=True,
    )
    return found["encoding"] or code_page


def is_wide(encoding: str) -> bool:
    """Whether each character has several bytes."""
    return encoding.lower().startswith(("utf-16", "utf-32"))
