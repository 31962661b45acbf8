"""The table of moved names, and the code that only old names need. Nothing of today's program uses this code."""
