"""Matchers that are neural networks, their weights and their devices."""
