"""The name and the logo of the team, at the top of the page and of the PDF."""

from __future__ import annotations

import base64
import io
from dataclasses import dataclass
from pathlib import Path

from PIL import Image, ImageOps

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.progress import say

# Enough for 5 cm in print.
_LARGEST_PX = (900, 300)


@dataclass(frozen=True, slots=True)
class Letterhead:
    """Who made the map."""

    team: str = ""
    logo: bytes = b""  # PNG

    @property
    def logo_uri(self) -> str:
        """The logo as a data URI."""
        return "data:image/png;base64," + base64.b64encode(self.logo).decode("ascii")


def load_letterhead(team: str | None, logo: str | None) -> Letterhead:
    """Reads the logo, and reduces it; raises an InputError if it is no picture."""
    if logo and not Path(logo).exists():
        say(f"warning: the logo is left out, because report.logo does not exist: {logo}")
        logo = None
    if logo is None:
        return Letterhead(team or "")
    try:
        with Image.open(logo, formats=("PNG", "JPEG", "WEBP", "GIF", "BMP")) as image:
            picture = ImageOps.exif_transpose(image)
            # Pillow would cut 16 bits off at 255.
            picture = (picture.point(lambda grey: grey / 257) if picture.mode == "I;16" else picture).convert("RGBA")
    except (OSError, ValueError, SyntaxError, Image.DecompressionBombError) as error:
        raise InputError(
            "E-REPORT-01", "cannot read the logo", where=logo, found=str(error)[:200], expected="a PNG or JPEG file",
            hint="save the logo as PNG, and name this file in report.logo",
        ) from error  # fmt: skip
    picture.thumbnail(_LARGEST_PX)
    encoded = io.BytesIO()
    picture.save(encoded, "png", icc_profile=None)
    return Letterhead(team or "", encoded.getvalue())
