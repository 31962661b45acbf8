"""Decodes text files in any encoding that editors and spreadsheets save."""

from __future__ import annotations

import codecs

# UTF-32 first: its little-endian mark begins with that of UTF-16.
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


def decode_text(data: bytes) -> str:
    """Decodes UTF-8, UTF-16, UTF-32 or Windows-1252, without byte order marks and with Unix line ends; never fails."""
    if wide := wide_encoding(data):
        text = data.decode(wide, "replace")
    else:
        try:
            # This decoder accepts a last character that is cut off.
            text = codecs.getincrementaldecoder("utf-8")().decode(data)
        except UnicodeDecodeError:
            text = data.removeprefix(codecs.BOM_UTF8).decode("cp1252", "replace")
    if "\r" in text:
        text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace("\r", "\n")
    # Cards fill the rest of an interrupted file with zeros; DOS ends a file with Ctrl-Z.
    return text.replace("\ufeff", "").rstrip("\0\x1a")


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
