"""Generated inputs, oracles and fixtures that tests and benchmarks share."""
