"""The depths of a pair's matches, and their checks."""
