"""Which photos make a pair, by baseline and epipole."""
