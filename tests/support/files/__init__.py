"""Writers of input files."""
