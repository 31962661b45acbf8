"""The verdict on a map, its assessment, and its acceptance."""
