"""The stages, one module each. `commands` has what users call, and `runs` what all of them share."""
