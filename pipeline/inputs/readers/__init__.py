"""Reads the files of a flight. Only this room knows their formats."""
