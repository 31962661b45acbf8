"""The limits that control points and reference surfaces share."""

OUTLIER_SIGMAS = 3.0
"""A larger residual is no noise: it loses weight, or shows a change or another datum."""
MISTAKE_SIGMAS = 5.0
"""The limit for a claim that must hold among hundreds of tests: a wrong mark, a better shift, another slope."""
ROW_WIDTH = 0.1
"""Points lie in a row if they scatter across it by less than this share of their length and of their distance."""
FREE_M = 100.0
"""Sigma of a shift of the log's datum, if the log says nothing about it."""
LEVEL_PER_VERTICAL = 3.0
"""Airborne LiDAR is about three times as accurate in height as across."""
MOST_SCALE_ERROR = 0.15
"""No log gives a flight a scale that is further off."""
MOST_STRETCH = 0.1
"""Of the relief, by a wrong focal length."""
EAVES_M = 0.5
"""Sigma of how far roofs reach beyond their walls."""
LEAST_UNCHANGED = 0.5
"""The share of the even ground that must fit a surface."""
LEAST_OPEN = 0.1
"""The share of all covered points that must fit a surface."""
LOW_PLANTS_M = 0.05
"""Sigma of the height of grass and weeds, which photos show and a terrain model lacks."""
PREDICTION_SLACK = 2.0
"""A part of a map may be off by so many times the sigmas of its datum, since it also has the errors of the shape."""
PLAIN_GNSS = (1.5, 1.5, 3.0, 0.005, 0.005, 0.005, 0.005)
"""Sigmas of the datum of a map that states none: its shift (m), rotation (rad) and scale."""
STANDING_M = 1.0
"""Sheds, hedges and cars are higher. What is lower may be an error of the map, and so counts as ground."""
