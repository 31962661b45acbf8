"""Tells what a stored run lacks or has wrong, by the version that made it."""
