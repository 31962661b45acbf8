"""Ties a flight to surveyed points."""
