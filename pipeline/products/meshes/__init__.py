"""The mesh: a distance volume, its triangles, and their textures."""
