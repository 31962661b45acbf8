"""What users call: the commands, and the same from Python."""
