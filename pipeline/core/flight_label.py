"""Where points come from: the flight, the version, the settings and the inputs. It names no folder."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path, PureWindowsPath
from typing import Any

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files.digests import FileDigests, digest_file, digest_json
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.stage_records import Records

LABEL_KEY = "epitransfer"
MAP_STAGES = ("ingest", "pair", "match", "refine", "depth", "fuse", "dense")
# More files of one kind, such as masks or tiles, count as one input. A record of a LAS file has only 64 KiB.
_MOST_OF_A_KIND = 20


@dataclass(frozen=True, slots=True)
class FlightLabel:
    """The content of the metadata key `epitransfer`."""

    version: str
    flight_id: str
    settings: Mapping[str, Any]  # by "stage.key", without paths
    inputs: Sequence[Mapping[str, str]]  # each with `name` and `sha256`
    datum: Mapping[str, Any] | None = None  # a `DatumCovariance` in the CRS of the points; earlier versions have none
    clock: str | None = None  # of all times: "utc", or "local" if they are the camera's, in an unknown time zone

    def to_text(self) -> str:
        """As JSON."""
        return json.dumps(asdict(self))


def list_inputs(files: Iterable[Path | str], digests: FileDigests) -> list[dict[str, str]]:
    """The name and the digest of each file."""
    by_kind = defaultdict(list)
    for location in map(str, files):
        is_url = "://" in location
        # The query of a URL may hold a key.
        path = PureWindowsPath(location.partition("?")[0] if is_url else location)
        by_kind[path.suffix.lower()].append((path.name, digest_file(location) if is_url else digests.digest(location)))
    listed = []
    for suffix, some in by_kind.items():
        listed += some if len(some) <= _MOST_OF_A_KIND else [(f"*{suffix}", digest_json(sorted(some)))]
    return [{"name": name, "sha256": sha256} for name, sha256 in sorted(set(listed))]


def list_origins(records: Records, stages: Iterable[str]) -> tuple[dict[str, Any], list[Mapping[str, str]]]:
    """The settings and the inputs of some stages, without the photos."""
    settings: dict[str, Any] = {}
    inputs = []
    for stage in filter(records.__contains__, stages):
        parts = records[stage].get("parts", {})
        settings |= {key: value for key, value in parts.items() if key.startswith(f"{stage}.")}
        if "inputs" in records[stage]:
            inputs += records[stage]["inputs"]
        elif isinstance(sources := parts.get("sources"), dict):
            # Earlier versions kept only this.
            inputs.append({"name": f"all files of {stage}", "sha256": sources["sha256"]})
    return settings, inputs


def label_flight(records: Records, stage: str, frames: Path, version: str) -> FlightLabel:
    """The label of the points that `fuse` or `dense` has made. The table `frames` may be gone."""
    settings, inputs = list_origins(records, MAP_STAGES[: MAP_STAGES.index(stage) + 1])
    of_fuse = records.get("fuse", {}).get("parts", {})
    settings["ingest.crs"] = of_fuse.get("ingest.crs", "auto")
    day, content = "flight", digest_json(inputs)
    clock = None
    with suppress(InputError):
        table = read_table(frames, "frames")
        others = (sha for text in table["other_lenses"].drop_null().to_pylist() for sha in json.loads(text).values())
        content = digest_json(sorted([*table["image_sha256"].to_pylist(), *others]))
        inputs.insert(0, {"name": "photos", "sha256": content})
        # Only the day, so that a better time from a log hardly ever renames the flight.
        if len(times := table["time"].drop_null().to_numpy()):
            day = str(times.min().astype("datetime64[D]")).replace("-", "")
            has_no_zone = any(
                "zone unknown" in source for source in table.filter(table["usable"])["time_source"].to_pylist()
            )
            clock = "local" if has_no_zone and settings.get("ingest.clock_offset_s", "auto") == "auto" else "utc"
    return FlightLabel(
        version, of_fuse.get("ingest.flight_id") or f"{day}-{content[:10]}", settings, inputs, clock=clock
    )
