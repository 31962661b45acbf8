"""Searches along epipolar lines under good poses: single points, and depth maps."""
