"""The sigma of the scale has the right size over many draws of a plain receiver's errors."""

import numpy as np
import pytest

from tests.support.flights import epitransfer
from tests.support.scenes.autopilot_flights import CopterFlight, Equipment


@pytest.mark.slow
def test_on_one_strip(tmp_path):
    flight = CopterFlight.fly("strip", 2)
    flight.write_photos(tmp_path / "photos")
    in_sigmas = []
    for seed in range(10):
        (folder := tmp_path / str(seed)).mkdir()
        sources = ["--photos", tmp_path / "photos", *Equipment(has_rtk=False).write_inputs(flight, folder, seed)]
        done = epitransfer("run", *sources, "--out", folder / "run", "--to", "fuse", "--jobs", "1")
        assert done.returncode == 0, done.stderr
        error, sigma = flight.measure_scale(folder / "run")
        in_sigmas.append(error / sigma)
    # The limits that the RMS of ten normal draws keeps in 99 % of all trials.
    assert 0.46 < np.sqrt(np.mean(np.square(in_sigmas))) < 1.59
