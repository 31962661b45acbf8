"""Text as people type it: tables, control points and outlines."""
