"""The user's patches of an orthophoto: outlines in which a named photo is used, or the surface is flat."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import shapely

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats, Ints
from epitransfer.pipeline.core.geometry.robust_fit import fit_most, huber
from epitransfer.pipeline.core.progress import say
from epitransfer.pipeline.products.rasters.clipping import cells_inside
from epitransfer.pipeline.products.rasters.grid import Grid
from epitransfer.pipeline.products.rasters.gridding import gap_distance
from epitransfer.pipeline.products.rasters.ortho.choice import NO_PHOTO
from epitransfer.pipeline.products.rasters.ortho.drape import Drape
from epitransfer.pipeline.products.rasters.ortho.views import CoarseSite
from epitransfer.pipeline.products.rasters.surface import Surface, SurfaceCells

# An outline is sampled at about so many places along its longer side.
_SAMPLES = 64
# A photo that contains less of an outline gets a warning.
_WHOLE_SHARE = 0.95
_PLANE_ROUNDS = 20
# Around a flat patch, steps below this height become slopes of this many cells.
_LOWEST_WALL_M, _SLOPE_CELLS = 2.5, 24.0


@dataclass(frozen=True, slots=True)
class PatchOutline:
    """What the user has drawn, in the CRS of the map."""

    name: str
    polygon: shapely.Polygon
    frame_id: str | None
    is_flat: bool
    file: Path
    is_cut: bool = False  # whether it reaches beyond the area that is drawn


@dataclass(frozen=True, slots=True)
class Mend:
    """What happens in an outline."""

    polygon: shapely.Polygon
    image: ImageFile | None
    plane: tuple[float, ...] | None  # x, y and the height in m of a place on it, and its slopes along x and y

    @property
    def key(self) -> list[object]:
        """All that it is, as JSON."""
        return [self.polygon.wkb_hex, self.image and self.image.sha256, self.plane]


def plan_mends(
    outlines: Sequence[PatchOutline], images: Mapping[str, ImageFile], site: CoarseSite, surface: Surface
) -> list[Mend]:
    """Checks that each photo shows its outline, and fits the planes. `images` are by frame_id."""
    mends = []
    for outline in outlines:
        places = _sample_outline(outline.polygon, surface)
        if outline.frame_id:
            _check_photo(outline, places / (1.0, 1.0, site.units_m[0]), images, site)
        image = images[outline.frame_id] if outline.frame_id else None
        mends.append(Mend(outline.polygon, image, _fit_plane(places) if outline.is_flat else None))
    return mends


def _sample_outline(polygon: shapely.Polygon, surface: Surface) -> Floats:
    """(n, 3) places of the surface in an outline, with heights in m."""
    size = max(np.subtract(polygon.bounds[2:], polygon.bounds[:2]))
    grid = Grid.covering(polygon.bounds, max(size / _SAMPLES, surface.grid.cell))
    places = np.dstack([*np.meshgrid(*grid.centres()), surface.read(grid).height_m])
    inside = cells_inside(grid, polygon)
    return places[inside if inside.any() else cells_inside(grid, polygon, touching=True)]


def _check_photo(outline: PatchOutline, places: Floats, images: Mapping[str, ImageFile], site: CoarseSite) -> None:
    by_image = {view.photo.image: view for view in site.subset(outline.polygon.bounds).views}
    views = {name: by_image[image] for name, image in images.items() if image in by_image}
    if outline.is_cut and outline.frame_id not in views:
        # The site has only the photos of the area. This one may show the rest of the outline.
        return
    shares = {name: float(view.contains(places).mean()) for name, view in views.items()}
    share = shares.get(outline.frame_id or "", 0.0)
    if share >= _WHOLE_SHARE:
        return
    # The nearest photos look most steeply down on it.
    middle = places[:, :2].mean(axis=0)
    ranks = {name: (-round(shares[name], 1), np.hypot(*view.photo.centre[:2] - middle)) for name, view in views.items()}
    best = [name for name in sorted(ranks, key=ranks.__getitem__)[:3] if shares[name] > share]
    advice = f"take {' or '.join(best)}" if best else "draw a smaller outline, within the orthophoto"
    if share == 0.0:
        raise InputError(
            "E-ORTHO-05", f"the photo {outline.frame_id} does not show the patch {outline.name}",
            where=str(outline.file), expected="a mapped photo that shows the outline", hint=advice,
        )  # fmt: skip
    say(f"warning: the photo {outline.frame_id} shows only {share:.0%} of the patch {outline.name}; {advice}")


def _fit_plane(places: Floats) -> tuple[float, ...]:
    """A robust plane, which chimneys and spikes do not tilt."""
    middle = places.mean(axis=0)
    design = np.column_stack([np.ones(len(places)), places[:, :2] - middle[:2]])
    found = fit_most(design, places[:, 2], huber, _PLANE_ROUNDS)
    return tuple(map(float, (*middle[:2], *found)))


def flatten_surface(cells: SurfaceCells, grid: Grid, mends: Sequence[Mend]) -> SurfaceCells:
    """The cells with the planes of some patches, on which the photos are then projected."""
    for mend in mends:
        if mend.plane:
            (x, y), (middle_x, middle_y, height_m, slope_x, slope_y) = grid.centres(), mend.plane
            inside = cells_inside(grid, mend.polygon)
            plane_m = (height_m + slope_x * (x - middle_x) + slope_y * (y[:, None] - middle_y)).astype(np.float32)
            step_m = plane_m - cells.height_m
            # A low step at the outline becomes a slope around it, or lines would break there. A wall stays.
            near = np.clip(1.0 - gap_distance(~inside) / _SLOPE_CELLS, 0.0, 1.0)
            is_low = np.clip(2.0 - 2.0 * np.abs(step_m) / _LOWEST_WALL_M, 0.0, 1.0)
            step_m *= np.where(inside, 1.0, near * near * (3.0 - 2.0 * near) * is_low)
            cells = replace(
                cells,
                height_m=cells.height_m + step_m,
                # What the plane leaves out is still an error of position.
                sigma_gap_m=np.hypot(cells.sigma_gap_m, step_m),
                count=np.maximum(cells.count, inside),
                crown=None if cells.crown is None else cells.crown * ~inside,
            )
    return cells


def list_named_views(site: CoarseSite, drape: Drape, mends: Sequence[Mend]) -> Ints | None:
    """The number of the view that the user has named for each cell of a drape, or NO_PHOTO. The last patch counts."""
    numbers = {view.photo.image: number for number, view in enumerate(site.views)}
    named: AnyArray = np.full(drape.grid.shape, NO_PHOTO, np.int16)
    for mend in mends:
        if mend.image in numbers:
            rows, columns = np.nonzero(cells_inside(drape.grid, mend.polygon) & site.covers(drape.grid))
            if len(rows):
                inside = site.views[numbers[mend.image]].contains(drape.places(rows, columns))
                named[rows[inside], columns[inside]] = numbers[mend.image]
    return named if named.max() != NO_PHOTO else None
