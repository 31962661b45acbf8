"""What a reference covers: the account of its files, and the share of the map that is scored."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from epitransfer.pipeline.core.facts import TileState, TileUse, UnusedInputs
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.progress import list_first, pluralize
from epitransfer.pipeline.inputs.readers.files import (
    as_list,
    common_root,
    is_url,
    printable_location,
    relative_to,
    with_sidecars,
)
from epitransfer.pipeline.inputs.readers.lidar.tile_sets import TileSet
from epitransfer.pipeline.inputs.readers.unused_files import Reason, describe_suspects, list_unused_tiles
from epitransfer.pipeline.score.lidar_store import ReturnStore

# Other files in a folder of tiles, such as its metadata, are no tiles.
_NO_TILES = frozenset({Reason.RUN, Reason.EXPORT, Reason.HIDDEN, Reason.UNKNOWN, Reason.COPY})


@dataclass(frozen=True, slots=True)
class TileAccount:
    """The files that a setting names, and the others in its folders."""

    found: TileSet
    names: Mapping[Path, str]  # for people, and the same on every machine
    unused: Sequence[UnusedInputs]

    @classmethod
    def of(cls, found: TileSet, given: str | Sequence[str] | None, urls: Mapping[Path, str]) -> Self:
        """`urls` has the source of each tile that is a download, or comes from an archive."""
        paths = sorted({*(tile.path for tile in found.tiles), *found.errors, *found.copies})
        inputs = [name if is_url(name) else str(Path(name).expanduser()) for name in as_list(given)]
        local = [path for path in paths if path not in urls]
        in_folders = [str(Path(name, "tile")) for name in inputs if not is_url(name) and Path(name).is_dir()]
        root = common_root([*map(str, local), *in_folders]) if local else ""
        names = {path: path.name if path in urls else relative_to(str(path), root) for path in paths}
        unused = list_unused_tiles(inputs, [*map(str, with_sidecars(local)), *urls.values()])
        return cls(found, {path: printable_location(name) for path, name in names.items()}, unused)

    def list_warnings(self) -> list[str]:
        """Of the files that were probably meant to count, and of wrong headers."""
        by_problem = defaultdict(list)
        for path, error in self.found.errors.items():
            by_problem[error.message].append(path)
        warnings = describe_suspects(self.unused)
        for problem, paths in by_problem.items():
            hint = self.found.errors[paths[0]].hint
            remedy = f"; {hint}" if hint else ""
            warnings.append(f"{pluralize(len(paths), 'tile')} not used ({self._join(paths)}): {problem}{remedy}")
        if wrong := self.found.corrected:
            warnings.append(
                f"the returns of {pluralize(len(wrong), 'tile')} lie outside the extent in the header "
                f"({self._join(wrong)}); their own extent is used"
            )
        if overruled := [tile for tile in self.found.tiles if tile.overruled]:
            which = f"{pluralize(len(overruled), 'tile')} ({self._join([tile.path for tile in overruled])})"
            keys = "score.lidar_crs or score.lidar_height_datum"
            warnings.append(f"{keys} overrules the header of {which}, which says: {overruled[0].overruled}")
        return warnings

    def list_tiles(self, store: ReturnStore, points_in_enu_m: Floats | None = None) -> list[TileUse]:
        """What became of each file. Without the points (n, 3) of the map, a tile in range of a camera is used."""
        used = store.list_tiles(points_in_enu_m)
        reasons = {path: f"{error.message} ({error.code})" for path, error in self.found.errors.items()}
        reasons |= {path: f"a copy of {self.names[original]}" for path, original in self.found.copies.items()}
        reasons |= {tile.path: "it has no returns" for tile in self.found.tiles if not tile.point_count}
        reasons |= dict.fromkeys(store.rejected, "its returns are noise, withheld, or not of the chosen classes")
        reasons |= dict(store.set_aside)
        tiles = []
        for path, name in self.names.items():
            state = TileState.USED if path in used else TileState.UNUSABLE if path in reasons else TileState.OUTSIDE
            tiles.append(TileUse(file=name, state=state.value, reason=reasons.get(path)))
        for some in self.unused:
            if some.reason not in _NO_TILES:
                tiles += [TileUse(file=name, state=TileState.UNUSABLE.value, reason=some.reason) for name in some.names]
        return tiles

    def _join(self, paths: Sequence[Path]) -> str:
        return list_first([self.names[path] for path in paths])


def measure_coverage(metrics: Mapping[str, Any], n_points: int | None, tiles: Collection[TileUse]) -> dict[str, Any]:
    """The entry `coverage` of metrics.json, from the others. Without `n_points` of the map, the matches count."""
    cloud, truth = metrics["cloud"], metrics["truth"]
    if cloud and n_points:
        counted, whole, scored, without = "points", n_points, cloud["n_points"], cloud["n_unobserved"]
    else:
        counted, whole, scored = "matches", truth["n_matches"], truth["n_with_reference"]
        without = None
    return {
        "share_of": counted,
        "scored_share": scored / whole,
        "no_reference_share": None if without is None else without / whole,
        "tiles": [tile.to_json() for tile in tiles],
    }


def summarize_coverage(coverage: Mapping[str, Any]) -> str:
    """The scored share, and how many tiles have each state."""
    text = f"{100.0 * coverage['scored_share']:.0f} % of the {coverage['share_of']} scored"
    counts = Counter(tile["state"] for tile in coverage["tiles"])
    states = ", ".join(f"{counts[state]} {state}" for state in TileState if counts[state])
    return f"{text} (tiles: {states})" if states else text
