"""The limits of the classes and of the footprints. They are no settings for users."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from epitransfer.pipeline.core.points.colours import LEAF_GREENNESS
from epitransfer.pipeline.core.rules import rule


@dataclass(frozen=True, slots=True)
class ClassOptions:
    """Heights are above the terrain. Greenness is the excess green index, which is 0 for grey."""

    # Finer cells show tiles and leaves, not roofs and crowns. Else a cell is as wide as the points lie apart.
    finest_cell_m: float = 0.25
    # A plane is fitted so far around each cell: to more than a bough, and to less than the face of a roof.
    plane_radius_m: float = 0.5
    # Tiles and corrugated sheets scatter by this much about their plane.
    roof_scatter_m: float = 0.04
    # Matching adds this share of a point's sigma. Neighbours share the rest.
    scatter_sigmas: float = rule(0.5, off=0.0)
    # Cars are lower. So is what counts as the noise of the ground.
    lowest_roof_m: float = 2.0
    # A crown is smooth on smaller patches by chance.
    least_face_m2: float = rule(4.0, off=0.0)
    # A terrace is a plane within this radius. A thicket is smooth too, but only within a smaller one.
    green_plane_radius_m: float = 1.25
    # In coarser cells, few planes fit on a roof. There, all that is high and not green is a roof.
    coarsest_face_cell_m: float = rule(0.75, off=inf)
    # Eaves, parapets and dormers are rough up to this distance from a face.
    roof_reach_m: float = rule(1.5, off=0.0)
    # A rough or unmeasured patch is a roof if this share of its rim touches roofs. A tree beside a house has less.
    least_roof_around: float = rule(0.35, off=1.0)
    # A garden shed has this area.
    least_building_m2: float = 10.0
    # Vans and walls are narrower.
    narrowest_building_m: float = rule(2.5, off=0.0)
    # Leaves are greener, also in the shade.
    least_greenness: float = rule(LEAF_GREENNESS, off=inf)
    # Bare trees, autumn trees and those in infrared photos are not green. They are higher than a van,
    lowest_tree_m: float = rule(2.75, off=inf)
    # and wider than a mast or a wall.
    narrowest_tree_m: float = rule(2.0, off=0.0)
    # Twigs scatter by more about their plane; a plain roof that matched badly, by less.
    twig_scatter_m: float = rule(0.12, off=0.0)
    # They do so in at least this share of a crown that is not green.
    least_twig_share: float = rule(0.85, off=0.0)
    # The brightness of leaves scatters by this share. Turf and paint are plainer.
    leaf_contrast: float = rule(0.07, off=0.0)
    # Narrower green is the lawn behind a bench or a sign.
    narrowest_plant_m: float = rule(1.0, off=0.0)
    # Green is no plant up to this distance from a wide plane, such as a lawn on a terrace.
    terrace_rim_m: float = rule(1.25, off=0.0)
    # The ground shows through a bare crown, in gaps of this radius.
    twig_gap_m: float = rule(0.5, off=0.0)
    # The points of a wall or a crown lie up to this far beside its cells.
    edge_m: float = rule(1.0, off=0.0)
    # The ASPRS sets no heights. These are the usual ones.
    medium_vegetation_m: float = 0.5
    high_vegetation_m: float = 2.0
    # What rises by fewer local sigmas is the noise of the ground.
    noise_sigmas: float = rule(2.0, off=0.0)
    # A point so many sigmas below the terrain is a wrong match or a reflection.
    buried_sigmas: float = rule(3.0, off=inf)
    # A point so far above all others around it is a wrong match.
    lone_point_m: float = rule(2.0, off=inf)

    # Matching lets the edge of a roof wander by this much.
    wall_tolerance_m: float = 0.6
    # Two buildings meet at a step of more than a storey,
    lowest_step_m: float = rule(4.0, off=inf)
    # or at a party wall that rises so far above both roofs.
    lowest_parapet_m: float = rule(0.3, off=inf)
    # Matching joins the parapets of two neighbours into one of this width.
    widest_parapet_m: float = 2.0
    # A smaller roof behind a step is an annex.
    least_part_m2: float = rule(40.0, off=0.0)


CLASS_OPTIONS = ClassOptions()
