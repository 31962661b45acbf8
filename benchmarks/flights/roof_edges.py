"""How far ten straight roof edges of `chia` depart from straight lines, in surfaces or orthophotos.

usage: python -m benchmarks.flights.roof_edges RASTER.tif...

The edges are model-chosen, in an orthophoto: those of two halls, of the gate, and the end of one tower.
"""

from __future__ import annotations

import sys

import numpy as np
import rasterio
from rasterio.windows import from_bounds
from scipy.ndimage import gaussian_filter, map_coordinates

from epitransfer.pipeline.core.geometry.arrays import Floats

# Start and end in UTM zone 18N, with the roof on the right. They need to be right to about a metre.
EDGES = (
    (603977.0, 538066.0, 604001.5, 538055.3),
    (604002.5, 538053.0, 603998.0, 538042.0),
    (603995.5, 538041.0, 603981.0, 538047.5),
    (604086.0, 538017.0, 604125.0, 538000.0),
    (604126.3, 537997.5, 604121.5, 537986.5),
    (604119.5, 537985.7, 604080.0, 538003.5),
    (604078.7, 538006.0, 604083.3, 538016.5),
    (604050.5, 538061.5, 604057.0, 538058.5),
    (604052.0, 538045.0, 604045.0, 538048.0),
    (604137.3, 538022.0, 604133.0, 538012.5),
)
STEP_M, ACROSS_M = 0.02, 2.0


def profiles(file: rasterio.DatasetReader, edge: tuple[float, ...]) -> Floats:
    """The first band (along, across) every 0.1 m along an edge, from the roof outwards."""
    start, end = np.reshape(edge, (2, 2))
    length = np.linalg.norm(end - start)
    east, north = (end - start) / length
    along, across = np.arange(0.0, length, 0.1)[:, None], np.arange(-ACROSS_M, ACROSS_M, STEP_M)
    x, y = start[0] + along * east - across * north, start[1] + along * north + across * east
    window = from_bounds(x.min() - 2, y.min() - 2, x.max() + 2, y.max() + 2, file.transform).round_offsets()
    values = file.read(1, window=window.round_lengths()).astype(float)
    column, row = ~file.window_transform(window) * (x, y)
    # An empty cell is no roof.
    return map_coordinates(np.nan_to_num(values, nan=np.nanmin(values)), (row - 0.5, column - 0.5), order=1)


def departure_m(file: rasterio.DatasetReader, edge: tuple[float, ...]) -> float:
    """The root mean square distance of an edge from the line that fits it best."""
    values = profiles(file, edge)
    if file.descriptions[0] == "height":
        # Where the surface is half way down the wall.
        place = np.sum(values > np.mean(np.quantile(values, (0.1, 0.9))), axis=1)
    else:
        # Where the changes of brightness agree best with those of the whole edge, within half a metre.
        slopes, shifts = gaussian_filter(values, (2.0, 1.5), order=(0, 1)), np.arange(-25, 26)
        place = np.zeros(len(values), int)
        for _ in range(5):
            usual = np.mean([np.roll(one, -shift) for one, shift in zip(slopes, place, strict=True)], axis=0)
            place = shifts[np.argmax([slopes @ np.roll(usual, shift) for shift in shifts], axis=0)]
    along = np.arange(len(place))
    return STEP_M * float(np.std(place - np.polyval(np.polyfit(along, place, 1), along)))


if __name__ == "__main__":
    for name in sys.argv[1:] or sys.exit(__doc__):
        with rasterio.open(name) as raster:
            found = [departure_m(raster, edge) for edge in EDGES]
        print(f"{name}: mean {np.mean(found):.3f} m, median {np.median(found):.3f} m;", *np.round(found, 2))
