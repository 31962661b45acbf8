"""The formats of photos, logs, bags, lists and tiles, and the pixels of photos."""
