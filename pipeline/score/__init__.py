"""Comparisons of a map with LiDAR, depth images and surveyed points."""
