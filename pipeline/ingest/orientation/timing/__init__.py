"""What the photos say about their times: the offset of a clock, and the timing of a video."""
