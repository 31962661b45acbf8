"""What each rule of an algorithm earns on real data."""
