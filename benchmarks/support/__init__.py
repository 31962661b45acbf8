"""What the benchmarks share: COLMAP as a peer, scores of a map, a stopwatch."""
