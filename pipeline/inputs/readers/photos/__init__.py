"""Photos and videos: their tags, their lenses and their encodings."""
