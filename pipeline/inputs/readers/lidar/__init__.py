"""Measured depths: LiDAR tiles and depth images."""
