"""The local east-north-up frame, vertical datums and the output CRS."""
