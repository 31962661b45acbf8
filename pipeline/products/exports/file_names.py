"""Names for files that other files refer to."""

from __future__ import annotations

import re
import unicodedata
import zlib


def portable_stem(stem: str) -> str:
    """The stem in ASCII, without what separates words, begins a comment or begins an option in a Wavefront file."""
    letters = "".join(one for one in unicodedata.normalize("NFKD", stem) if not unicodedata.combining(one))
    portable = re.sub(r"^-|[^A-Za-z0-9_.+-]", "_", letters)
    if letters.isascii():
        return portable
    # Names in other scripts must still differ.
    return f"{portable.strip('_') or 'mesh'}_{zlib.crc32(letters.encode(errors='replace')):08x}"
