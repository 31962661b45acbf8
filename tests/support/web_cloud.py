"""The points of a web map: read from its files, and used in a browser."""

from __future__ import annotations

import io
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from scipy.spatial import KDTree

from epitransfer.pipeline.products.report.web_pages import read_site
from tests.support.browser import Tab
from tests.support.web_page import WebPage, read_script

SIGMAS = ["sigma_x_m", "sigma_y_m", "sigma_z_m"]


def read_cloud(folder: Path) -> pd.DataFrame:
    """All points in the files of a site, with x, y and z in its CRS, and the name of their node."""
    cloud, tables = read_site(folder)["cloud"], []
    for node in json.loads(read_script(folder, cloud["nodes"])):
        stream, count = io.BytesIO(read_script(folder, node["name"])), node["count"]
        columns: dict[str, Any] = {"node": node["name"]}
        for name in cloud["columns"]:
            (width,) = stream.read(1)
            codes = 256 ** np.arange(width) @ np.frombuffer(stream.read(width * count), np.uint8).reshape(width, count)
            columns[name] = np.cumsum(np.where(codes % 2, -(codes + 1) // 2, codes // 2))
        assert not stream.read()
        tables.append(pd.DataFrame(columns))
    table = pd.concat(tables, ignore_index=True)
    table[["x", "y", "z"]] = table[["X", "Y", "Z"]].to_numpy() * cloud["step"] + cloud["origin"]
    return table


def find_rows(rows: pd.DataFrame, xyz: Any) -> pd.DataFrame:
    """The rows that lie nearest to some places (n, 3)."""
    return rows.iloc[KDTree(rows[["x", "y", "z"]]).query(np.reshape(xyz, (-1, 3)))[1]]


def compare_offsets(tab: Tab, folder: Path, xyz: Any, true: Any, pairs: Any) -> Any:
    """(p, 3) errors of distance, horizontal length and rise between pairs (p, 2) of points (n, 3), in their sigmas.

    The tab must have web_offsets.js.
    """
    site = read_site(folder)
    stored = find_rows(read_cloud(folder), xyz).reset_index(drop=True)
    stored["position"] = (stored[["x", "y", "z"]].to_numpy() * site["metres_per_unit"]).tolist()
    first, second = (stored.iloc[rows].to_json(orient="records") for rows in pairs.T)
    measure = "(a, b, site) => a.map((one, i) => Offsets.measure([one, b[i]], site).map(c => [c.valueM, c.sigmaM]))"
    found = np.array(tab.value(f"({measure})({first}, {second}, {json.dumps(site)})"))
    offsets = (true[pairs[:, 1]] - true[pairs[:, 0]]) * site["metres_per_unit"]
    wanted = np.column_stack([np.linalg.norm(offsets, axis=1), np.linalg.norm(offsets[:, :2], axis=1), offsets[:, 2]])
    return np.abs(found[..., 0] - wanted) / found[..., 1]


def draw_pairs(true: Any, count: int) -> dict[str, Any]:
    """Rows (p, 2) of the known places among (n, 3): with their eighth neighbours, and with any other."""
    known, rng = np.flatnonzero(np.isfinite(true[:, 0])), np.random.default_rng(0)
    first, other = rng.choice(known, (2, count))
    neighbours = known[KDTree(true[known]).query(true[first], k=[9])[1][:, 0]]
    return {"near": np.column_stack([first, neighbours]), "any": np.column_stack([first, other])[first != other]}


class CloudPage:
    """A web map that shows its points."""

    def __init__(self, page: WebPage) -> None:
        self.page, self.tab = page, page.tab
        page.press("show-cloud")
        self.tab.wait_for("window.webCloud?.countShown() > 0")
        page.settle()

    def look_at(self, xyz: Sequence[float], pixels_per_m: float, tilt_deg: float = 50.0) -> None:
        """Puts a place of the CRS into the middle."""
        state = {"target": self._locate(xyz), "zoom": float(np.log2(pixels_per_m)), "rotationX": tilt_deg}
        self.tab.value(f"webCloud.lookAt({json.dumps(state)})")
        self.page.settle()

    def find_pixel(self, xyz: Sequence[float]) -> tuple[float, float]:
        """Where a place of the CRS lies in the window."""
        x, y, _ = self.tab.value(f"webCloud.viewport().project({self._locate(xyz)})")
        box = self.tab.value("document.getElementById('cloud-view').getBoundingClientRect().toJSON()")
        return x + box["x"], y + box["y"]

    def click(self, xyz: Sequence[float]) -> None:
        """Clicks a place of the CRS."""
        self.page.tap(*self.find_pixel(xyz))

    def read_place(self, unit_m: float = 1.0) -> list[float]:
        """x, y and z of the point that the page describes; `unit_m` is the page's unit in that of z."""
        return [*self.page.numbers("x, y"), self.page.numbers("Height")[0] * unit_m]

    def _locate(self, xyz: Sequence[float]) -> list[float]:
        origin, metres = self.tab.value("[site.cloud.origin, site.metres_per_unit]")
        return list((np.subtract(xyz, origin) * metres).tolist())
