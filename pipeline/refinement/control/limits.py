"""The limits that control points and reference surfaces share."""

OUTLIER_SIGMAS = 3.0
"""A larger residual is no noise: it loses weight, or shows a change or another datum."""
MISTAKE_SIGMAS = 5.0
"""The limit for a claim that must hold among hundreds of tests: a wrong mark, a better shift, another slope."""
FREE_M = 100.0
"""Sigma of a shift of the log's datum, if the log says nothing about it."""
