"""Accuracy on simulated flights, whose truth is exact."""
