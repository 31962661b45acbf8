"""From the count of a pixel to radiance, reflectance or temperature. The tags that say how are in `readers`."""
