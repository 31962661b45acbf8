"""The orientation of many flights from their kept features and matches: `make bench-replay`."""
