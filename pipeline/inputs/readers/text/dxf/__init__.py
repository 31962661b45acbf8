"""DXF drawings, read with ezdxf. That is slow to import, so import this package only to read a drawing."""

from __future__ import annotations

import logging
import os
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

_CACHE_VARIABLE = "XDG_CACHE_HOME"
_NO_FONTS = '{"version": 2, "font-faces": []}'


def _import_without_fonts() -> None:
    """By itself, ezdxf opens all fonts of the system, and lists them in the user's cache. Outlines need none.

    A program that also draws texts with ezdxf imports it first, or calls `ezdxf.fonts.fonts.load()`.
    """
    before = os.environ.get(_CACHE_VARIABLE)
    with TemporaryDirectory() as cache:
        Path(cache, "ezdxf").mkdir()
        Path(cache, "ezdxf", "font_manager_cache.json").write_text(_NO_FONTS, encoding="utf-8")
        os.environ[_CACHE_VARIABLE] = cache
        try:
            import_module("ezdxf")
        finally:
            if before is None:
                del os.environ[_CACHE_VARIABLE]
            else:
                os.environ[_CACHE_VARIABLE] = before


# It warns of flaws that change no shape, such as a repeated handle.
logging.getLogger("ezdxf").addHandler(logging.NullHandler())
_import_without_fonts()
