"""What all stages and commands share: settings, the order of the stages, and the results in a run folder."""
