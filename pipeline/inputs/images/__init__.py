"""The pixels of photos: where they are, decoded and resized, and their copies in the cache."""
