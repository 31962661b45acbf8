"""The photos of the web map: reduced, upright and without tags; and what the page needs to mark a place in them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from io import BytesIO
from pathlib import PurePosixPath

import cv2
import numpy as np
import shapely
from PIL import Image

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Bools, Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.progress import pluralize, say
from epitransfer.pipeline.inputs.images.fixed_pattern import hidden_pixels
from epitransfer.pipeline.inputs.images.reading import read_file, resize_image, shrunk_size
from epitransfer.pipeline.inputs.readers.photos.image_decoding import decode_reduced
from epitransfer.pipeline.inputs.readers.photos.photo_records import read_orientation
from epitransfer.pipeline.products.rasters.area_masks import SurfaceBounds, mask_area
from epitransfer.pipeline.products.rasters.placed_photos import PlacedPhoto
from epitransfer.pipeline.products.rasters.surface import Surface
from epitransfer.pipeline.products.report.web_layers import Entry, WebLayers

_LONGEST_PX, _QUALITY = 2000, 80
_MASKED_GREY = 96
# A polynomial stands for the lens and the rolling shutter, so the page needs no lens model.
_DEGREE, _SAMPLES = 9, 25
_POWERS = [(i, j) for i in range(_DEGREE + 1) for j in range(_DEGREE + 1 - i)]
# The page knows for so many blocks along each side whether they show anything.
_BLOCKS = 24


@dataclass(frozen=True, slots=True)
class _AreaCut:
    """What limits the photos to an area."""

    area: shapely.Geometry
    bounds: SurfaceBounds


def write_photos(photos: Sequence[PlacedPhoto], surface: Surface, web: WebLayers) -> Entry | None:
    """Writes the photos that show a part of the area; None if none does. All beyond the area is grey in them."""
    bounds = SurfaceBounds.of(surface)
    cut = None if web.area is None else _AreaCut(web.area, bounds)
    entries: list[Entry] = []
    unread = []
    for found in web.work.map_each(partial(_reduce_photo, cut), photos, "photos of the web map"):
        if isinstance(found, str):
            unread.append(found)
        elif found:
            entry, jpeg = found
            name = f"{web.prefix}photo_{len(entries)}.jpg"
            (require(web.folder) / name).write_bytes(jpeg)
            entries.append(entry | {"file": name})
    if unread:
        say(f"warning: the web map lacks {pluralize(len(unread), 'photo')}, such as {unread[0]}")
    if not entries:
        say("warning: the web map has no photos, because none shows its area")
        return None
    return {
        "name": web.write_json("photos", entries), "powers": _POWERS, "blocks": _BLOCKS,
        "highest": float(np.ceil(bounds.upper.max())), "unit_m": metres_per_unit(surface.points.crs)[0],
    }  # fmt: skip


def _reduce_photo(cut: _AreaCut | None, photo: PlacedPhoto) -> tuple[Entry, bytes] | str | None:
    """The entry and the JPEG of a photo; or why it cannot be read; or None if it shows nothing."""
    size = shrunk_size(photo.camera.width, photo.camera.height, _LONGEST_PX)
    is_shown = mask_area(photo, size, cut.bounds, cut.area) if cut else np.ones(size[::-1], bool)
    if (hidden := hidden_pixels(photo.image, size)) is not None:
        is_shown &= ~hidden
    if not is_shown.any():
        return None
    name = PurePosixPath(photo.image.location.replace("\\", "/")).name
    try:
        data = read_file(photo.image)
    except InputError as error:
        return f"{name}: {error.message}"
    colours = resize_image(decode_reduced(data, _LONGEST_PX), size)
    orientation = read_orientation(data)
    picture = _turn_upright(np.where(is_shown[..., None], colours, np.uint8(_MASKED_GREY)), orientation)
    stream = BytesIO()
    Image.fromarray(picture).save(stream, "JPEG", quality=_QUALITY)
    entry = {
        "name": name, "size": picture.shape[1::-1], "centre": photo.centre.tolist(),
        "axes": photo.cam_from_map.tolist(), "shown": _list_blocks(_turn_upright(is_shown, orientation)),
    }  # fmt: skip
    return entry | _fit_lens(photo.camera, orientation), stream.getvalue()


def _turn_upright(stored: AnyArray, orientation: int) -> AnyArray:
    """Does with an array (height, width, ...) what an editor does with a photo. Source: CIPA DC-008, tag 274."""
    turned = stored.swapaxes(0, 1) if orientation in (5, 6, 7, 8) else stored
    turned = turned[:, ::-1] if orientation in (2, 3, 6, 7) else turned
    return np.ascontiguousarray(turned[::-1] if orientation in (3, 4, 7, 8) else turned)


def _list_blocks(is_shown: Bools) -> str:
    """A 1 for each block with a pixel that is shown, row by row."""
    shares = cv2.resize(is_shown.astype(np.float32), (_BLOCKS, _BLOCKS), interpolation=cv2.INTER_AREA)
    return "".join(np.where(shares > 0.0, "1", "0").flat)


def _fit_lens(camera: Camera, orientation: int) -> Entry:
    """The polynomials that give the place in the upright photo, in shares of its sides, from the angles of a ray."""
    shares = np.stack(np.meshgrid(*[np.linspace(0.0, 1.0, _SAMPLES)] * 2), axis=-1)
    # The grid is symmetric, so turning its rays tells where each one lies in the upright photo.
    rays = _turn_upright(camera.rays(shares * (camera.width, camera.height) - 0.5), orientation)
    has_ray = np.isfinite(rays).all(axis=-1)
    angles = _measure_angles(rays[has_ray])
    widest = float(np.linalg.norm(angles, axis=1).max())
    terms = np.prod((angles / widest)[:, None] ** np.array(_POWERS), axis=2)
    factors = np.linalg.lstsq(terms, shares[has_ray])[0].T
    box = [*angles.min(axis=0).tolist(), *angles.max(axis=0).tolist()]
    return {"lens": factors.round(7).tolist(), "widest": widest, "box": box}


def _measure_angles(rays: Floats) -> Floats:
    """(n, 2) the angle of rays (n, 3) from the optical axis, times their direction; it suits fisheyes too."""
    radius = np.maximum(np.linalg.norm(rays[:, :2], axis=1), 1e-12)
    return np.asarray(rays[:, :2] * (np.arctan2(radius, rays[:, 2]) / radius)[:, None])
