"""Accuracy on real flights."""
