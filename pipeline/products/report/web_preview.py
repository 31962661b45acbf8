"""The web map on the first screen of the report: small pictures and coarse heights, all inside the page."""

from __future__ import annotations

from collections.abc import Sequence

from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.geodesy.enu import has_unit
from epitransfer.pipeline.products.measuring.scale_errors import ScaleErrors
from epitransfer.pipeline.products.report.map_layers import MapLayer, find_surface
from epitransfer.pipeline.products.report.run_data import RunData, left_out_photos
from epitransfer.pipeline.products.report.web_layers import Entry, WebLayers
from epitransfer.pipeline.products.report.web_pages import describe_errors, describe_map, list_surveyed
from epitransfer.pipeline.quality.verdict import is_unusable

# More would make the page large and slow.
_MOST_POINTS = 50_000


def build_preview(run: RunData, layers: Sequence[MapLayer]) -> Entry:
    """What web_map.js needs for these layers."""
    points, web = run.dense_points or require(run.points), WebLayers(None, layers[0].grid)
    site = describe_map(points, has_sigmas=not is_unusable(run.judgement)) | {
        "pyramid": web.describe(),
        "layers": [web.embed_layer(layer) for layer in layers],
        "heights": web.embed_heights(find_surface(layers)),
        "marks": list_surveyed(run) + [
            {"kind": "photo left out", "name": f"{row['frame_id']}: {row['problem']}", "at": [row["x"], row["y"]]}
            for row in left_out_photos(run).to_pylist()
        ],
        "overlays": [one.describe() for one in run.overlays],
        "embedded": web.embedded,
    }  # fmt: skip
    if not has_unit(points.crs):
        return site | {"no_volumes": "A volume needs a map with a unit."}
    # In cells as coarse as these, volumes can be off by two sigmas.
    if points.is_dense or points.rows > min(_MOST_POINTS, run.point_sample.num_rows):
        return site | {"no_volumes": "This preview is too coarse for a volume. The full web map measures it."}
    scale = ScaleErrors.from_run(run.relative_poses, run.cameras, run.recorded, points)
    errors = describe_errors(points, scale, [run.point_sample])
    return site | {"errors": errors, "points": web.write_points([run.point_sample])}
