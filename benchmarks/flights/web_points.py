"""The points of a web map: their share of its CPU time, what Chromium loads for them, and the values of clicked ones.

    python -m benchmarks.flights.web_points RUN FOLDER

The run must have its products, or their time counts as the web map's. FOLDER gets the map and the points as Parquet.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from http.server import SimpleHTTPRequestHandler
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pandas as pd

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.products.report import web_map
from epitransfer.pipeline.products.report.web_pages import FILES, read_site
from epitransfer.stages.commands import export_webmap
from epitransfer.stages.engine.results import has_dense_points
from tests.support.browser import chromium, errors, opened
from tests.support.flights import epitransfer
from tests.support.servers.weight_server import running
from tests.support.web_cloud import SIGMAS, CloudPage
from tests.support.web_page import WebPage

_CLICKS = 5
_REQUEST = "Network.requestWillBeSent"
_LENGTHS = ["x", "y", "z", *SIGMAS, "sigma_local_m"]


def _export(run: Path, *arguments: object) -> None:
    done = epitransfer("export", run, *arguments, "--overwrite", "--jobs", 1)
    if done.returncode:
        raise SystemExit(done.stderr)


def _time_export(run: Path, site: Path) -> None:
    """Both parts are timed in one export, so that the load of the machine is the same for them."""
    spent_s = []

    def timed(function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        began = time.process_time()
        result = function(*arguments, **named)
        spent_s.append(time.process_time() - began)
        return result

    with ExitStack() as stack:
        for module, name in ((web_map, "write_cloud"), (export_webmap, "_load_cloud")):
            stack.enter_context(mock.patch.object(module, name, partial(timed, getattr(module, name))))
        # Else the data of an earlier export would be taken over.
        stack.enter_context(mock.patch.object(export_webmap, "_keep_data", return_value=None))
        timed(_export, run, "--product", "webmap", "--to", site)
    points_s = sum(spent_s[:-1])
    rest_s = spent_s[-1] - points_s
    print(f"CPU: {points_s:.1f} s for the points, {rest_s:.1f} s for the rest; they add {points_s / rest_s:.0%}")
    own, whole = (sum(file.stat().st_size for file in site.glob(f"{FILES}/{name}")) for name in ("cloud*", "*"))
    print(f"{read_site(site)['cloud']['count']:,} points: {own / 1e6:.0f} of {whole / 1e6:.0f} MB")


def _try_page(site: Path, root: str, rows: pd.DataFrame) -> None:
    """The page must count in metres."""
    with opened(require(chromium())) as tab:
        page = WebPage(tab, f"{root}/index.html")
        cloud = CloudPage(page)
        asked = {one["params"]["request"]["url"] for one in tab.events if one.get("method") == _REQUEST}
        size = sum((site / url.removeprefix(f"{root}/")).stat().st_size for url in asked if url.startswith(root))
        count = tab.value("webCloud.countShown()")
        print(f"{root[:4]}: {size / 1e6:.1f} MB for the whole first view, with {count:,} points")
        worst_m, same = 0.0, 0
        for xyz in rows[["x", "y", "z"]].sample(_CLICKS, random_state=0).to_numpy():
            cloud.look_at(xyz, 200.0, 90.0)
            cloud.click(xyz)
            shown = [*cloud.read_place(), *page.numbers("Sigma x"), *page.numbers("Its own")]
            near = rows[(rows.x - shown[0]).abs() < 1.0]
            row = near.iloc[np.linalg.norm(near[["x", "y", "z"]] - shown[:3], axis=1).argmin()]
            worst_m = max(worst_m, np.abs(row[_LENGTHS].to_numpy() - shown).max())
            same += [page.numbers("Quality")[0], *page.numbers("Class")] == [row.quality, row.classification]
        print(f"  {_CLICKS} clicks: lengths are at most {1000 * worst_m:.2f} mm from those of their rows")
        print(f"  {same} have the class and the quality of their rows")
        print(f"  errors of the page: {errors(tab.events)}")


def main() -> None:
    """Exports and tries the map of a run."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("run", type=Path)
    parser.add_argument("folder", type=Path)
    options = parser.parse_args()
    site, table = options.folder.resolve() / "site", options.folder / "points.parquet"
    _time_export(options.run, site)
    _export(options.run, "--product", "dense" if has_dense_points(options.run) else "points", "--to", table)
    rows = pd.read_parquet(table, columns=[*_LENGTHS, "quality", "classification"])
    _try_page(site, site.as_uri(), rows)
    with running(partial(SimpleHTTPRequestHandler, directory=site)) as root:
        _try_page(site, root, rows)


if __name__ == "__main__":
    main()
