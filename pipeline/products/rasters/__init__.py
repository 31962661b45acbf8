"""Grids of heights and colours: surface, terrain, contours and the orthophoto."""
