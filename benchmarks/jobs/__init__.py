"""The everyday jobs, each with the one command that its user would type."""
