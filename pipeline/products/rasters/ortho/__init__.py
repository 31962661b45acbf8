"""The true orthophoto: the photos, projected on the surface."""
