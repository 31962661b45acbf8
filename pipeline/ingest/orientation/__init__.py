"""What the photos say: their overlaps, first poses and lenses, and from these the checks of the log."""
