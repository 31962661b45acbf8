"""Many flights with one command: their cards, their processes, their dataset and their table."""
