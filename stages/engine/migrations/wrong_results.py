"""The one rule for runs of earlier releases: a stage whose stored version is known to be wrong must run again."""

from __future__ import annotations

from typing import NamedTuple

from epitransfer.pipeline.core.stage_records import Records

# Each with the versions of its stages. Several have the same number, so their commits name them. The oldest is first.
RELEASES = {
    "0.1.0 (054fd56)": {"ingest": 2, "refine": 3, "fuse": 3},
    "0.1.0 (4958b4a)": {"ingest": 7, "refine": 11, "fuse": 9, "score": 8},
    "0.1.0 (4443c45)": {"ingest": 11, "refine": 16, "fuse": 16, "score": 12},
    "0.2.0 (1a3fed4)": {"ingest": 14, "refine": 18, "fuse": 18, "score": 13},
    "0.2.0 (a798512)": {"ingest": 18, "refine": 21, "fuse": 20, "score": 15},
    "0.2.0 (e237652)": {"ingest": 22, "refine": 25, "fuse": 22, "score": 16},
    "0.3.0": {"ingest": 25, "refine": 26, "fuse": 24, "score": 18},
    "0.4.0": {"ingest": 27, "refine": 29, "fuse": 25, "score": 19},
    "0.5.0": {"ingest": 28, "refine": 32, "fuse": 27, "score": 22},
    "0.6.0": {"ingest": 30, "refine": 34, "fuse": 29, "score": 23},
    "0.7.0": {"ingest": 31, "refine": 36, "fuse": 32, "score": 24},
    "0.8.0": {"ingest": 32, "refine": 38, "fuse": 33, "score": 25},
    "0.9.0": {"ingest": 38, "refine": 42, "fuse": 36, "score": 27},
}


class WrongResult(NamedTuple):
    """What all earlier versions of a stage could get wrong."""

    stage: str
    fixed_stage_version: int
    wrong: str


# Of the rows of a stage, a run gets the first that concerns it.
WRONG_RESULTS = (
    WrongResult("ingest", 40, "a wrong lens, log or clock, or a damaged photo, could pass for right and move the map"),
    WrongResult("refine", 42, "noisy positions and a rolling shutter could turn or bend the map beyond its sigmas"),
    WrongResult("fuse", 9, "the sigmas lacked the errors of the lens, and older grids had heights up to 53 m off"),
    WrongResult("fuse", 16, "older national grids, such as EPSG:27700 or 2056, had heights 31 to 53 m off"),
    WrongResult("fuse", 36, "mirror images, moving vehicles and drifting foam were points with small sigmas"),
    WrongResult("dense", 19, "plain and ribbed roofs could be metres off, with sigmas of decimetres"),
    WrongResult("score", 27, "the errors of a coarse or bare reference were charged to the map"),
    WrongResult("score", 28, "the registered errors of the depths lacked the error of the map's scale"),
)


def list_wrong_results(records: Records) -> list[WrongResult]:
    """One reason for each stage of a run that must run again."""
    by_stage: dict[str, WrongResult] = {}
    for row in WRONG_RESULTS:
        if row.stage in records and records[row.stage]["version"] < row.fixed_stage_version:
            by_stage.setdefault(row.stage, row)
    return list(by_stage.values())


def describe_wrong_results(records: Records) -> list[str]:
    """The reasons as warnings."""
    return [f"run {row.stage} again: in its earlier version, {row.wrong}" for row in list_wrong_results(records)]


def find_release(records: Records) -> str | None:
    """The release that made the oldest results of a run; None without results, or if they are older than any."""
    for release, stages in reversed(RELEASES.items()):
        versions = [(records[name]["version"], released) for name, released in stages.items() if name in records]
        if versions and all(found >= released for found, released in versions):
            return release
    return None
