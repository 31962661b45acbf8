"""Finds surveyed targets in the photos."""
