"""The library: one folder for each stage, above what they share and below the products. Never imports stages."""
