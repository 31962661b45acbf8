"""From the files of a flight to its frames, each with a time, a pose and a lens."""
