"""Oracles, planted errors, and comparisons with the truth."""
