"""Volumes, and changes between flights."""
