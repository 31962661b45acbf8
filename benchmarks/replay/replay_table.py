"""Maps every public flight, damaged copy and hard case again, and prints one table beside that of a commit.

The first call keeps the decoded photos, and the features and matches of the orientation, in OUT. A time that includes
such work has a star. The figures of the commit are kept too.

"part" is the number of photos in the largest part, and "wrong" counts those of them that are joined wrongly.
"error" is the RMS distance of its cameras from the truth after a similarity, as a share of the scene's distance.
"scale" is the error of its size; it is empty for a map without a unit. "?" counts photos that have no truth.
"same ingest" says that the tables of that stage have the same values, to the last digit.
"""

from __future__ import annotations

import argparse
import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from epitransfer.pipeline.core.workers.executors import limit_threads
from epitransfer.pipeline.quality.verdict import Verdict

limit_threads()

from benchmarks.flights.flight_data import CACHE, PROJECT  # noqa: E402 - after the threads are limited
from benchmarks.replay.cases import REAL, RENDERED, ROWS  # noqa: E402
from benchmarks.replay.photo_sets import is_available, open_set  # noqa: E402
from benchmarks.replay.scores import digest_ingest, replay_case  # noqa: E402
from tests.support.real_data import shared_folder  # noqa: E402

_Figures = Mapping[str, float]
_GROUPS = {"real": REAL, "rendered": RENDERED, "rows": ROWS}
# An error has grown if it does so by this factor, and by this much in per cent: less is the noise of the truth.
_WORSE, _LEAST_CHANGE = 1.1, 0.02


def is_worse(now: _Figures, before: _Figures) -> bool:
    """Whether a case has lost a right photo, has more wrong ones, or has a larger error."""
    if now["part"] - now["wrong"] < before["part"] - before["wrong"] or now["wrong"] > before["wrong"]:
        return True
    if "error %" not in now or "error %" not in before or now["part"] > before["part"]:
        return False
    return now["error %"] > max(_WORSE * before["error %"], before["error %"] + _LEAST_CHANGE)


def _git(*words: str) -> bytes:
    command = ["git", *words]
    return subprocess.run(command, cwd=PROJECT, capture_output=True, check=True).stdout


def _replay(cases: Sequence[str], out: Path, runs: Path, jobs: int) -> Iterator[_Figures]:
    with ProcessPoolExecutor(jobs) as pool:
        yield from pool.map(partial(replay_case, out=out, runs=runs), cases)


def _find_commit(commit: str, out: Path) -> Path:
    """The folder for its code, its runs and its figures."""
    return out / "commits" / _git("rev-parse", f"{commit}:pipeline").decode()[:12]


def _replay_commit(commit: str, cases: Sequence[str], out: Path, jobs: int) -> dict[str, _Figures]:
    """The figures of the code of a commit, from its own version of this script."""
    code = _find_commit(commit, out)
    kept = code / "figures.json"
    if not code.exists():
        with tarfile.open(fileobj=io.BytesIO(_git("archive", commit))) as archive:
            archive.extractall(code, filter="data")
        (code / CACHE.name).symlink_to(CACHE, target_is_directory=True)
        # Compiled loops whose source differs are ignored.
        for file in PROJECT.glob("pipeline/**/__pycache__/*.bin"):
            (folder := code / file.parent.relative_to(PROJECT)).mkdir(parents=True, exist_ok=True)
            shutil.copy(file, folder)
    if missing := [case for case in cases if case not in _load(kept)]:
        for name in dict.fromkeys(case.partition(",")[0] for case in missing):
            open_set(name, out)
        words = ["-P", "-m", __spec__.name, *missing, "--out", str(out), "--jobs", str(jobs), "--save", str(kept)]
        folders = {"PYTHONPATH": f"{code}/src{os.pathsep}{code}", "EPITRANSFER_SHARED": str(shared_folder())}
        subprocess.run([sys.executable, *words], env=os.environ | folders, check=True)
    return _load(kept)


def _load(file: Path) -> dict[str, _Figures]:
    return json.loads(file.read_text(encoding="utf-8")) if file.exists() else {}


def _describe(figures: _Figures) -> str:
    part = "refused" if "refused" in figures else f"{figures['part']:.0f}"
    part += f" ({figures['no truth']:.0f}?)" if figures.get("no truth") else ""
    error = f"{figures['error %']:.2f}" if "error %" in figures else ""
    scale = f"{figures['scale %']:+.1f}" if "scale %" in figures else ""
    cost = f"{figures['CPU s']:.1f}{'*' if figures.get('new files') else ' '}"
    verdict = list(Verdict)[int(figures["verdict"])] if "verdict" in figures else ""
    return f"{part:>9} {figures['wrong'] or '':>5} {error:>7} {scale:>7} {cost:>7} {verdict:8}"


def _print_table(
    cases: Sequence[str], now: Iterator[_Figures], before: Mapping[str, _Figures], commit: str, out: Path
) -> int:
    """Returns the number of cases that are worse."""
    heading = f"{'part':>9} wrong error % scale %  CPU s  verdict "
    print(f"{'':26}{'now':^48} | {commit:^48}\n{'case':26}{heading} | {heading}")
    rows, worse = [], 0
    folders = out / "runs", _find_commit(commit, out) / "runs"
    for case, figures in zip(cases, now, strict=True):
        rows.append(figures)
        worse += (mark := is_worse(figures, before[case]))
        is_same = len({digest_ingest(runs / case) for runs in folders}) == 1
        remarks = "  same ingest" * is_same + "  worse" * mark
        print(f"{case:26}{_describe(figures)} | {_describe(before[case])}{remarks}", flush=True)
    both = rows, [before[case] for case in cases]
    sums = ({key: sum(row[key] for row in some) for key in ("part", "wrong", "CPU s")} for some in both)
    print(f"{'all':26}{' | '.join(map(_describe, sums))}\n{worse} of {len(cases)} cases are worse")
    return worse


def main() -> int:
    """Exits with 1 if a case is worse."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", help=f"cases, or the groups {', '.join(_GROUPS)}; default: real rendered")
    parser.add_argument("--beside", default="HEAD", metavar="COMMIT", help="default: the last commit")
    parser.add_argument("--jobs", type=int, default=1, help="cases at a time; default: 1")
    parser.add_argument("--out", type=Path, default=Path("runs/replay"), help="default: runs/replay")
    parser.add_argument("--save", type=Path, help="only add the figures to this JSON file")
    options = parser.parse_args()
    wanted = dict.fromkeys(case for word in options.cases or ("real", "rendered") for case in _GROUPS.get(word, [word]))
    cases, out = [case for case in wanted if is_available(case.partition(",")[0])], options.out.resolve()
    if missing := [case for case in wanted if case not in cases]:
        print(f"left out, because their photos are missing: {' '.join(missing)}")
    if options.save:
        for case, figures in zip(cases, _replay(cases, out, options.save.with_name("runs"), options.jobs), strict=True):
            options.save.write_text(json.dumps(_load(options.save) | {case: figures}), encoding="utf-8")
        return 0
    before = _replay_commit(options.beside, cases, out, options.jobs)
    return int(_print_table(cases, _replay(cases, out, out / "runs", options.jobs), before, options.beside, out) > 0)


if __name__ == "__main__":
    sys.exit(main())
