"""Decodes text files in any encoding that editors and spreadsheets save."""

from __future__ import annotations

import codecs
from contextlib import suppress

# UTF-32 first: its little-endian mark begins with that of UTF-16.
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
# Windows writes these larger sets under the names of the standards.
_SUPERSETS = {"iso8859-1": "cp1252", "gb2312": "gbk", "shift_jis": "cp932", "euc_kr": "cp949", "big5": "cp950"}
# Short texts in these can be valid UTF-8 by chance.
_DOUBLE_BYTE = ("gbk", "gb18030", "cp932", "cp949", "cp950", "johab", "euc_jp")


def decode_text(data: bytes, declared: str = "") -> str:
    """Decodes UTF-8, UTF-16, UTF-32 or Windows-1252, without byte order marks and with Unix line ends; never fails.

    `declared` is the encoding that the file names. It replaces Windows-1252.
    """
    wide = wide_encoding(data)
    text = data.decode(wide, "replace") if wide else _decode_narrow(data, _find_code_page(declared))
    if "\r" in text:
        text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace("\r", "\n")
    # Cards fill the rest of an interrupted file with zeros; DOS ends a file with Ctrl-Z.
    return text.replace("\ufeff", "").rstrip("\0\x1a")


def _find_code_page(declared: str) -> str:
    """Editors keep the declaration when they change the encoding, so one of Unicode says nothing here."""
    with suppress(LookupError, ValueError):
        name = codecs.lookup(declared).name
        if not name.startswith(("utf", "ascii")) and b"<a>".decode(name, "replace") == "<a>":
            return _SUPERSETS.get(name, name)
    return "cp1252"


def _decode_narrow(data: bytes, code_page: str) -> str:
    if code_page in _DOUBLE_BYTE and not data.startswith(codecs.BOM_UTF8):
        with suppress(UnicodeDecodeError):
            return data.decode(code_page)
    try:
        # This decoder accepts a last character that is cut off.
        return codecs.getincrementaldecoder("utf-8")().decode(data)
    except UnicodeDecodeError:
        return data.removeprefix(codecs.BOM_UTF8).decode(code_page, "replace")


def wide_encoding(data: bytes) -> str:
    """The encoding of text with several bytes for every character, or empty."""
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return encoding
    head = data[:256]
    even, odd = head[::2].count(0), head[1::2].count(0)
    if min(even, odd) == 0 and max(even, odd) > len(head) / 4:
        return "utf-16-be" if even else "utf-16-le"
    return ""
