"""Track completion: seeks the corners of a photo in further photos, once all poses are adjusted."""
