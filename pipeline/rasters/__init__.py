"""Orthophoto, terrain and contours, tile by tile."""
