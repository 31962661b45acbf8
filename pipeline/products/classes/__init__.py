"""What stands on the terrain: the classes of cells and points, heights above ground, and footprints."""
