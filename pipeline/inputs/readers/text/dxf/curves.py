"""The lines and polygons of single objects of a drawing, with their curves cut into chords."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import numpy as np
import shapely
from ezdxf.entities.dxfentity import DXFEntity
from ezdxf.entities.hatch import Hatch
from ezdxf.entities.polyline import Polyline
from ezdxf.entities.spline import Spline
from ezdxf.lldxf import const
from ezdxf.math import BoundingBox, BSpline, Vec3, fit_points_to_cad_cv
from ezdxf.path import Path, from_hatch_boundary_path, make_path

from epitransfer.pipeline.core.geometry.arrays import Floats

# A drawing may have any unit, so a chord may miss its curve by a share of the object's size.
_CHORD_SHARE = 1e-4
# A spline needs no corner that is nearer than this share of its size to a straight line.
_STRAIGHT_SHARE = 1e-5
# The fewest chords of a piece of a curve, which is a quarter of a circle at most; and of a whole spline.
_PIECE_CHORDS, _SPLINE_CHORDS = 16, 256
# Ends meet if they are nearer than this share of their coordinates: 0.5 mm in UTM.
_SAME_SHARE = 1e-10


def trace_entity(entity: DXFEntity) -> list[shapely.Geometry]:
    """The polygons of a hatch, or the line of another shape, in 3D. A damaged one raises an error of ezdxf."""
    if isinstance(entity, Hatch):
        return _fill_rings(_trace_boundaries(entity))
    if isinstance(entity, Spline):
        corners = _trace_spline(entity)
    else:
        if isinstance(entity, Polyline):
            # A smoothed line also lists the corners of its frame.
            frame = const.VTX_SPLINE_FRAME_CONTROL_POINT
            entity.vertices[:] = [one for one in entity.vertices if not one.dxf.flags & frame]
        corners = _flatten(make_path(entity))
    gap = np.abs(corners[-1, :2] - corners[0, :2]).max()
    if len(corners) > 2 and gap <= _SAME_SHARE * np.abs(corners[:, :2]).max():
        corners = corners[:-1]
    elif not getattr(entity, "is_closed", False):
        return [shapely.LineString(corners)]
    return [shapely.LineString(np.vstack([corners, corners[:1]]))]


def _flatten(path: Path) -> Floats:
    control = _as_array(path.control_vertices())
    if not path.has_curves:
        return control
    size = BoundingBox(path.control_vertices()).size.magnitude
    return _as_array(path.flattening(_CHORD_SHARE * size, _PIECE_CHORDS))


def _as_array(points: Iterable[Vec3]) -> Floats:
    corners = np.array([point.xyz for point in points])
    if not np.isfinite(corners).all():
        raise ValueError("a coordinate is not a number")
    return corners


def _trace_spline(spline: Spline) -> Floats:
    """The flattening of ezdxf runs beyond the ends of a periodic spline."""
    curve = _close_spline(spline) if spline.closed and not spline.control_point_count() else spline.construction_tool()
    knots = np.unique(curve.knots()[curve.degree : curve.count + 1])
    spans = len(knots) - 1
    steps = np.linspace(0, spans, spans * max(_PIECE_CHORDS, _SPLINE_CHORDS // spans) + 1)
    corners = _as_array(curve.points(np.interp(steps, np.arange(len(knots)), knots)))
    # Along a straight span or in a cusp, the chords would cross each other by their rounding.
    tolerance = _STRAIGHT_SHARE * np.ptp(corners, axis=0).max()
    line = shapely.simplify(shapely.LineString(corners), tolerance, preserve_topology=False)
    return shapely.get_coordinates(line, include_z=True)


def _close_spline(spline: Spline) -> BSpline:
    """A closed spline that has only fit points; ezdxf leaves it open."""
    points = Vec3.list(spline.fit_points)
    if points[0].isclose(points[-1]):
        points.pop()
    across = points[1] - points[-1]
    tangents = [spline.dxf.get(name, across) for name in ("start_tangent", "end_tangent")]
    return fit_points_to_cad_cv([*points, points[0]], tangents)


def _trace_boundaries(hatch: Hatch) -> list[shapely.Polygon]:
    """Without the islands that the style of the hatch ignores, and without those that only keep a text readable."""
    boundaries = list(hatch.paths.rendering_paths(hatch.dxf.hatch_style)) or list(hatch.paths)
    paths = [
        from_hatch_boundary_path(one, hatch.ocs(), hatch.dxf.elevation.z)
        for one in boundaries
        if not one.path_type_flags & const.BOUNDARY_PATH_TEXTBOX
    ]
    rings = [_flatten(ring) for path in paths for ring in path.sub_paths()]
    return [shapely.Polygon(ring) for ring in rings if len(ring) > 2]


def _fill_rings(rings: Sequence[shapely.Polygon]) -> list[shapely.Geometry]:
    """A ring inside an odd number of others is a hole in the smallest of them."""
    rings = sorted(rings, key=lambda ring: -ring.area)
    # A ring of chords may cut the ring around it a little, so one point of it decides.
    inner, outer = shapely.STRtree(rings).query(shapely.point_on_surface(rings), "within")
    inner, outer = inner[outer < inner], outer[outer < inner]
    is_hole = np.bincount(inner, minlength=len(rings)) % 2 == 1
    parent = np.full(len(rings), -1)
    np.maximum.at(parent, inner[~is_hole[outer]], outer[~is_hole[outer]])
    return [
        shapely.Polygon(rings[shell].exterior, [rings[k].exterior for k in np.flatnonzero(is_hole & (parent == shell))])
        for shell in np.flatnonzero(~is_hole)
    ]
