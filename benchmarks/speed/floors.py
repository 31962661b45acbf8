"""The least that each job can cost: its reading and writing, by the libraries that it rests on.

    python -m benchmarks.speed.floors NAME ARGUMENT...

Each imports only its own libraries, since that is a part of its time.
"""
# ruff: noqa: PLC0415

from __future__ import annotations

import sys
from pathlib import Path


def tags(card: str) -> None:
    """Pillow reads the size, EXIF and XMP of each photo."""
    from PIL import Image

    for file in Path(card).rglob("*.[Jj][Pp][Gg]"):
        with Image.open(file) as photo:
            photo.getexif().get_ifd(0x8769)
            photo.info.get("xmp")


def photos(folder: str) -> None:
    """OpenCV decodes each photo once."""
    import cv2

    for file in Path(folder).iterdir():
        cv2.imread(str(file))


def frames(video: str) -> None:
    """FFmpeg decodes each frame once."""
    import av

    with av.open(video) as container:
        for _ in container.decode(video=0):
            pass


def nearest(run: str, tiles: str) -> None:
    """Reads all headers, decodes the tiles under the map, and finds the nearest return of each point."""
    import laspy
    import numpy as np
    import pyarrow.parquet as pq
    from scipy.spatial import KDTree

    points = np.column_stack(pq.read_table(f"{run}/points", columns=[*"xyz"]).columns)
    low, high, returns = points.min(axis=0), points.max(axis=0), []
    for file in Path(tiles).glob("*.laz"):
        with laspy.open(file, laz_backend=laspy.LazBackend.Lazrs) as tile:
            if all(tile.header.mins[:2] <= high[:2]) and all(tile.header.maxs[:2] >= low[:2]):
                returns.append(tile.read().xyz)
    KDTree(np.concatenate(returns)).query(points)


def laz(points: str, crs: str = "") -> None:
    """Writes a LAZ file with colours and sigmas by laspy; with a CRS, pyproj converts the points first."""
    import laspy
    import numpy as np
    import pyarrow.parquet as pq

    extra = ["sigma_x_m", "sigma_y_m", "sigma_z_m", "cov_xy", "cov_xz", "cov_yz", "sigma_local_m", "sigma_shape_m"]
    table = pq.read_table(points, columns=[*"xyz", "red", "green", "blue", *extra])
    xyz = np.array([table[axis] for axis in "xyz"])
    if crs:
        from pyproj import Transformer

        xyz[:2] = Transformer.from_crs("EPSG:32617", crs, always_xy=True).transform(*xyz[:2])
    header = laspy.LasHeader(version="1.4", point_format=7)
    header.scales, header.offsets = np.full(3, 0.001), xyz.min(axis=1)
    header.add_extra_dims([laspy.ExtraBytesParams(name, "f4") for name in extra])
    cloud = laspy.LasData(header)
    cloud.x, cloud.y, cloud.z = xyz
    for name in table.column_names[3:]:
        cloud[name] = table[name].to_numpy()
    cloud.write("floor.laz", laz_backend=laspy.LazBackend.Lazrs)


def copy(*folders: str) -> None:
    """Reads the points of each folder with Arrow, and writes them again."""
    import pyarrow.parquet as pq

    for folder in folders:
        pq.write_table(pq.read_table(folder), "floor.parquet", compression="zstd")


def grid(points: str) -> None:
    """SciPy interpolates the heights on a million cells, and GDAL writes them."""
    import numpy as np
    import pyarrow.parquet as pq
    import rasterio
    from scipy.interpolate import griddata

    x, y, z = (column.to_numpy() for column in pq.read_table(points, columns=[*"xyz"]).columns)
    cells = np.meshgrid(*(np.linspace(0.0, np.ptp(axis), 1000) for axis in (x, y)))
    heights = griddata((x - x.min(), y - y.min()), z, tuple(cells)).astype(np.float32)
    with rasterio.open("floor.tif", "w", driver="COG", width=1000, height=1000, count=1, dtype="float32") as file:
        file.write(heights, 1)


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
