"""What is made of the points: dense points, rasters, meshes, classes, exports and pages."""
