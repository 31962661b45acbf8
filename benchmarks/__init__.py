"""Measurements of accuracy and speed. Run each from the root of the project, with `python -m`."""
