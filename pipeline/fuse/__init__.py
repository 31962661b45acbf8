"""Sparse depths to points: observations, their tracks and their covariances."""
