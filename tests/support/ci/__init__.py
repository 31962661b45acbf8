"""What `.ci/run` checks, in which order, and what it remembers."""
