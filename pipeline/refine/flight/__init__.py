"""Refines all poses and lenses of a flight together."""
