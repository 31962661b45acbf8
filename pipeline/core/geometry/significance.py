"""The levels of the statistical tests by which algorithms drop, replace or estimate a value.

The verdict has limits of its own, so that tuning it moves no pose.
"""

# A single value that is off by more sigmas is a blunder.
BLUNDER_SIGMAS = 4.0
# Chance does not explain an offset of more sigmas that many values share.
SYSTEMATIC_SIGMAS = 3.0
# A heading with a larger sigma may be that of the noise, and point anywhere.
OPEN_HEADING_RAD = 0.5
