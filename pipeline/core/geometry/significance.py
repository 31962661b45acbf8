"""The levels of the statistical tests by which algorithms drop, replace or estimate a value.

The verdict has limits of its own, so that tuning it moves no pose.
"""

# A single value that is off by more sigmas is a blunder.
BLUNDER_SIGMAS = 4.0
# Chance does not explain an offset of more sigmas that many values share.
SYSTEMATIC_SIGMAS = 3.0
# A heading with a larger sigma may be that of the noise, and point anywhere.
OPEN_HEADING_RAD = 0.5
# An explanation with a smaller probability is ruled out. Any other one is a rival, which a sigma must span.
RIVAL_SHARE = 0.1
# A normal error exceeds this many sigmas with that probability.
_RIVAL_SIGMAS = 1.645


def sigma_from_reach(reach: float) -> float:
    """The sigma of an error that stays within this reach, except for the share `RIVAL_SHARE`."""
    return reach / _RIVAL_SIGMAS
