"""Selects the visible placemarks of a KML file.

GDAL computes their geometry. By itself it also returns hidden placemarks and the frames of pictures, and loses holes.
Source: OGC KML 2.2.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from xml.etree.ElementTree import Element, TreeBuilder, tostring
from xml.sax import ContentHandler
from xml.sax.xmlreader import AttributesImpl

from defusedxml.sax import parseString

from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.limits import NESTING, Limit, check_limit

_CONTAINERS = ("Document", "Folder")
# What a note calls the other features.
_NO_PLACEMARKS = {
    "GroundOverlay": "picture",
    "PhotoOverlay": "picture",
    "ScreenOverlay": "picture",
    "NetworkLink": "link to another file",
    "Tour": "tour",
}
_DECLARED_ENCODING = re.compile(rb"""\s*<\?xml[^>]*\bencoding\s*=\s*["']([\w.-]+)""")


def select_placemarks(data: bytes, where: str, limit: Limit) -> tuple[bytes, Counter[str]]:
    """KML in UTF-8 with only the visible placemarks; and the number of the other features, by what they are."""
    declared = _DECLARED_ENCODING.match(data)
    text = decode_text(data, declared[1].decode() if declared else "").strip()
    reader = _KmlReader(where, limit)
    parseString(re.sub(r"^<\?xml[^>]*>", "", text).encode(), reader)
    root = reader.tree.close()
    others = Counter(_remove_others(root, is_hidden=False))
    for polygon in [one for one in root.iter() if _kind(one) == "Polygon"]:
        _separate_holes(polygon)
    return tostring(root, encoding="unicode").encode(), others


class _KmlReader(ContentHandler):
    """Builds the tree within the limits. It ignores namespaces: Google Earth uses prefixes that it does not declare."""

    def __init__(self, where: str, limit: Limit) -> None:
        super().__init__()
        self.tree = TreeBuilder()
        self._where = where
        self._limit = limit
        self._depth = 0
        self._placemarks = 0

    def startElement(self, name: str, attrs: AttributesImpl) -> None:  # noqa: N802 - of the base class
        kind = _kind(self.tree.start(name, dict(attrs.items())))
        if not self._depth and kind != "kml":
            raise ValueError(f"XML with <{kind}>, not KML")
        self._depth += 1
        self._placemarks += kind == "Placemark"
        check_limit(NESTING, self._depth, self._where)
        check_limit(self._limit, self._placemarks, self._where)

    def endElement(self, name: str) -> None:  # noqa: N802
        self.tree.end(name)
        self._depth -= 1

    def characters(self, content: str) -> None:
        self.tree.data(content)


def _kind(element: Element) -> str:
    return element.tag.rpartition(":")[2]


def _remove_others(container: Element, *, is_hidden: bool) -> Iterator[str]:
    """Removes all features but visible placemarks, and yields what each was. A folder hides all that it holds."""
    kept = []
    for one in container:
        kind = _kind(one)
        if kind in _NO_PLACEMARKS:
            yield _NO_PLACEMARKS[kind]
        elif kind == "Placemark" and (is_hidden or _is_turned_off(one)):
            yield "hidden placemark"
        else:
            kept.append(one)
            if kind in _CONTAINERS:
                yield from _remove_others(one, is_hidden=is_hidden or _is_turned_off(one))
    container[:] = kept


def _is_turned_off(feature: Element) -> bool:
    return any(_kind(one) == "visibility" and (one.text or "").strip().lower() in ("0", "false") for one in feature)


def _separate_holes(polygon: Element) -> None:
    """Gives each hole its own boundary. Some programs put all into one, of which GDAL reads a single ring."""
    for boundary in [one for one in polygon if _kind(one) == "innerBoundaryIs"]:
        rings = [one for one in boundary if _kind(one) == "LinearRing"]
        boundary[:] = rings[:1]
        for ring in rings[1:]:
            polygon.append(Element(boundary.tag))
            polygon[-1].append(ring)
