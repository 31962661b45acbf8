"""The dataset of points: GeoParquet tiles, their STAC item, and views of them."""
