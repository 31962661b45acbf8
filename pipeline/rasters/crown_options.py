"""The rules of the crowns, with their limits. They are no settings for users."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf, radians

from pipeline.engine.rules import rule


@dataclass(frozen=True, slots=True)
class CrownOptions:
    """Lengths are in voxels, which are a hundredth of the median depth wide."""

    # Leaves differ from the pixels around them by this share of their brightness. Water and plain roofs have less.
    leaf_contrast: float = rule(0.033, off=0.0)
    # Flatter rays show the far background, and give it a hull that is a fan around the flight.
    least_depression_rad: float = rule(radians(25.0), off=radians(-90.0))
    # So do leaves beyond this multiple of the median depth.
    farthest_leaves: float = rule(1.5, off=inf)
    # A voxel is empty if a larger share of its photos looks through it.
    passed_share: float = rule(0.15, off=1.0)
    # A hull ends in a point, but no crown does. The radii of the balls that round large crowns, and small ones.
    ball_radii: tuple[int, ...] = rule((8, 5, 2), off=(0,))
    # A hull fills this share of its height. Less is a chance crossing of two silhouettes in the air.
    least_thickness: float = rule(0.4, off=0.0)
    # From this correlation of the patterns of the leaves on, their height replaces that of the hull.
    least_correlation: float = rule(0.15, off=inf)
    # It must reach this somewhere in the tree or the wood. A lone tree in the wind gets less by chance.
    sure_correlation: float = rule(0.25, off=0.0)
    # A hull counts where this share of it overhangs the ground. That of rippled water is a cone on the ground.
    overhang_share: float = rule(0.08, off=-inf)
    # Within this distance from high points, a hull gets their height.
    flank_reach: int = rule(2, off=0)
    # So many photos must see a place of a crown, with nothing before it. Else it may be the shadow of a tree.
    least_photos: int = rule(2, off=0)
    # A crown goes if no second photo could see the ground behind it, and its patterns do not agree.
    hidden_ground: bool = rule(True, off=False)


CROWN_OPTIONS = CrownOptions()
