"""Finds the photos that the rows of a list name. Names repeat, because each card folder begins with DJI_0001 again."""

from __future__ import annotations

from collections.abc import Sequence

from epitransfer.pipeline.core.progress import pluralize
from epitransfer.pipeline.inputs.readers.files import ImageNames, count_shared_folders


def find_rows(
    photos: Sequence[str], names: Sequence[str], file: str, lists: Sequence[str]
) -> tuple[dict[str, int], str]:
    """The row of each photo that `file` names, by location; and a warning about names that fit several photos.

    A list belongs first to the photos of its own folder. `lists` are all of the flight.
    """
    frames = ImageNames({photo: photo for photo in photos})
    rows = {f"{row}:{name}": row for row, name in enumerate(names) if name}
    listed = ImageNames({key: names[row].replace("\\", "/") for key, row in rows.items()})
    foreign = _find_foreign_photos(photos, file, lists)
    found: dict[str, int] = {}
    ambiguous = []
    for key, row in rows.items():
        named = frames.find_frames(names[row], file)
        has_folder = "/" in names[row].replace("\\", "/")
        named = tuple(photo for photo in named if has_folder or photo not in foreign)
        if len(named) > 1:
            ambiguous.append((names[row], named))
        elif named and listed.find_frames(named[0]) == (key,):
            found[named[0]] = row
    if not ambiguous:
        return found, ""
    name, (one, other, *_) = ambiguous[0]
    return found, (
        f"{file}: left out {pluralize(len(ambiguous), 'row')} whose name is ambiguous: {name} fits {one} and {other}. "
        "Put each list into the folder of its photos, or add the folders to its names"
    )


def _find_foreign_photos(photos: Sequence[str], file: str, lists: Sequence[str]) -> set[str]:
    """Those outside the list's own folder that have a nearer list. It may name one that its own folder has lost."""
    if len(lists) < 2:
        return set()
    shared = {photo: count_shared_folders(photo, file) for photo in photos}
    most = max(shared.values(), default=0)
    others = (photo for photo, count in shared.items() if count < most)
    return {photo for photo in others if any(count_shared_folders(photo, one) > shared[photo] for one in lists)}
