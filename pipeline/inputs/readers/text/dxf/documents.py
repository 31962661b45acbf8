"""Loads an ASCII or binary DXF file as a document of ezdxf.

Its `recover.read` is not enough: it reads 12,5 as 12, removes damaged objects, and refuses the short files of scripts.
So its steps are used one by one. Source: Autodesk, DXF Reference.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Iterator
from io import StringIO
from itertools import chain, pairwise

from ezdxf.document import Drawing
from ezdxf.entities import factory
from ezdxf.lldxf.const import DXF2018, DXFError
from ezdxf.lldxf.encoding import decode_dxf_unicode, decode_mif_to_unicode
from ezdxf.lldxf.extendedtags import ExtendedTags
from ezdxf.lldxf.repair import filter_invalid_handles, tag_reorder_layer
from ezdxf.lldxf.tagger import ascii_tags_loader, binary_tags_loader, tag_compiler
from ezdxf.lldxf.tags import Tags, group_tags
from ezdxf.lldxf.types import DXFTag
from ezdxf.recover import Recover

from epitransfer.pipeline.core.files.text_encodings import decode_text

DAMAGED = "damaged "
"""Precedes the type of an object that cannot be loaded."""
EZDXF_ERRORS = (
    DXFError, ArithmeticError, AssertionError, AttributeError, LookupError, RuntimeError, StopIteration, TypeError,
    ValueError, struct.error,
)  # fmt: skip
"""What ezdxf raises for damaged data."""

# Group codes.
_TYPE, _TEXT, _NAME, _HANDLE, _LAYER, _VARIABLE, _INTEGER, _SUBCLASS = 0, 1, 2, 5, 8, 9, 70, 100
# Layer, visibility and paper space.
_APPEARANCE = (_LAYER, 60, 67)
# Handles, and the brackets around them.
_LINKS = (_HANDLE, 102, 330, 360)
_ENTITY = "AcDbEntity"
# Scripts leave out these subclass markers, and ezdxf needs them.
_SUBCLASSES = {"LWPOLYLINE": "AcDbPolyline", "SPLINE": "AcDbSpline", "HATCH": "AcDbHatch"}
_STRUCTURE = frozenset({"SECTION", "ENDSEC", "TABLE", "ENDTAB", "EOF"})
# Styles, views and the texts of insertions change no shape, but a flaw in them would stop ezdxf.
_UNUSED = frozenset({"APPID", "ATTRIB", "DIMSTYLE", "LTYPE", "STYLE", "UCS", "VIEW", "VPORT"})
# Without one of these, other objects would be misread.
_ESSENTIAL = frozenset({"LAYER", "BLOCK", "ENDBLK", "VERTEX", "SEQEND", "DICTIONARY"})
# Above the handles of any file, so that those of new objects repeat none.
_FIRST_NEW_HANDLE = "7000000000000000"
_END_OF_SECTION, _END = DXFTag(_TYPE, "ENDSEC"), DXFTag(_TYPE, "EOF")


def load_document(data: bytes) -> Drawing:
    """The document of a file. Raises ValueError."""
    try:
        records = _repair_records(read_records(data))
        recovery = Recover()
        recovery.load_section_dict(recovery.rebuild_sections(chain.from_iterable(records)))
        sections = recovery.section_dict
        sections["TABLES"] = recovery.rebuild_tables(sections.get("TABLES", []))  # type: ignore[arg-type, assignment]
        recovery.recover_rootdict()  # type: ignore[no-untyped-call]
        tags = [tag for section in sections.values() for tag in chain(*section, [_END_OF_SECTION])]
        return Drawing.from_tags([*tags, _END])
    except EZDXF_ERRORS as error:
        raise ValueError(f"a damaged drawing: {error}") from error


def read_records(data: bytes) -> Iterable[Tags]:
    """The tags of each object, beginning with its type. Raises one of `EZDXF_ERRORS`."""
    return group_tags(filter_invalid_handles(tag_reorder_layer(_read_tags(data))))


def _read_tags(data: bytes) -> Iterator[DXFTag]:
    is_binary = data.startswith(b"AutoCAD Binary DXF")
    tags = binary_tags_loader(data, "replace") if is_binary else ascii_tags_loader(StringIO(_decode(data).strip()))
    last = ""
    for tag in tags:
        if tag.code == _TYPE:
            last = tag.value.strip().upper()
            yield DXFTag(_TYPE, last)
            if last == _END.value:
                return
        elif tag.code in (_NAME, _LAYER):
            yield DXFTag(tag.code, _read_name(tag.value))
        elif isinstance(tag.value, str):
            yield DXFTag(tag.code, tag.value.strip())
        else:
            yield tag
    if last != _END_OF_SECTION.value:
        raise ValueError("it is cut off; save or copy it again")


def _decode(data: bytes) -> str:
    """Since AutoCAD 2007 a drawing is in UTF-8, and before in the code page that its header names."""
    page = re.search(rb"\$DWGCODEPAGE\s+3\s+(?:ANSI_|DOS)(\d{3,4})", data, re.IGNORECASE)
    return decode_text(data, f"cp{int(page[1])}" if page else "")


def _read_name(text: str) -> str:
    """Characters that the code page lacks are written by their numbers, the rare ones as two."""
    if "\\" in text:
        text = decode_mif_to_unicode(decode_dxf_unicode(text.replace("\\u+", "\\U+")))
        text = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    return text.strip()


def _repair_records(records: Iterable[Tags]) -> Iterator[list[DXFTag]]:
    """The tags of each object with their numbers parsed, after a header of our own."""
    yield [
        DXFTag(_TYPE, "SECTION"), DXFTag(_NAME, "HEADER"),
        # In the oldest version, which a file without a header has, ezdxf reads no LWPOLYLINE.
        DXFTag(_VARIABLE, "$ACADVER"), DXFTag(_TEXT, DXF2018),
        DXFTag(_VARIABLE, "$HANDSEED"), DXFTag(_HANDLE, _FIRST_NEW_HANDLE),
        _END_OF_SECTION,
    ]  # fmt: skip
    for record in records:
        kind = record[0].value
        if kind == "SECTION":
            yield record[:2]
            yield _find_unit(record)
        elif kind in _STRUCTURE:
            yield record
        elif kind not in _UNUSED:
            yield _parse_object(_add_subclasses(record))
    yield [_END]


def _find_unit(header: Tags) -> list[DXFTag]:
    """The tags of $INSUNITS, if it has these. No other variable is needed, so none can stop the reading."""
    for name, value in pairwise(header):
        if name.code == _VARIABLE and name.value == "$INSUNITS":
            return _parse_numbers([DXFTag(_VARIABLE, "$INSUNITS"), DXFTag(_INTEGER, value.value)])
    return []


def _add_subclasses(record: list[DXFTag]) -> list[DXFTag]:
    subclass = _SUBCLASSES.get(record[0].value)
    if subclass is None or [tag.value for tag in record if tag.code == _SUBCLASS] == [_ENTITY, subclass]:
        return record
    geometry = [tag for tag in record[1:] if tag.code not in (*_APPEARANCE, *_LINKS, _SUBCLASS)]
    return [record[0], *_list_appearance(record), DXFTag(_SUBCLASS, subclass), *geometry]


def _list_appearance(record: list[DXFTag]) -> list[DXFTag]:
    return [DXFTag(_SUBCLASS, _ENTITY), *(tag for tag in record if tag.code in _APPEARANCE)]


def _parse_object(record: list[DXFTag]) -> list[DXFTag]:
    """A damaged object keeps only its handle and its layer, so that it does not stop the others."""
    kind = record[0].value
    try:
        parsed = _parse_numbers(record)
        factory.load(ExtendedTags(parsed))
    except EZDXF_ERRORS as error:
        if kind in _ESSENTIAL:
            values = " ".join(str(tag.value) for tag in record[1:])
            raise ValueError(f"a {kind} cannot be read: {values}") from error
        handle = [tag for tag in record if tag.code == _HANDLE][:1]
        return _parse_numbers([DXFTag(_TYPE, DAMAGED + kind), *handle, *_list_appearance(record)])
    return parsed


def _parse_numbers(record: list[DXFTag]) -> list[DXFTag]:
    # A point is complete only when another tag follows it.
    return list(tag_compiler(iter([*record, _END])))[:-1]
