"""Generated scenes whose right result is known."""
