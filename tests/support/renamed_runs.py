"""Copies of a run that count as other flights."""

from tests.support.flights import copied, epitransfer


def copy_as_flight(run, place, flight_id, *settings):
    options = [word for one in (f"ingest.flight_id={flight_id}", *settings) for word in ("--set", one)]
    done = epitransfer("run", "--out", copied(run, place), "--to", "fuse", "--jobs", 1, *options)
    assert done.returncode == 0, done.stderr
    return place
