"""Depth maps, and the dense points made of them."""
