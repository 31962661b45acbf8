"""Work in shards, without a run folder."""

import os
from operator import neg

import pytest

from epitransfer.pipeline.core.workers.executors import ProcessExecutor
from epitransfer.pipeline.core.workers.work import Work


def process_of(_):
    return os.getpid()


def test_shards_keep_their_size_and_order():
    assert list(Work().map(list, iter(range(5)), shard=2, label="rows", total=5)) == [[0, 1], [2, 3], [4]]


@pytest.mark.slow
def test_items_go_to_other_processes_unless_there_is_one_or_they_must_stay():
    with ProcessExecutor(2) as executor:
        work = Work(executor)
        assert list(work.map_each(neg, range(4))) == [0, -1, -2, -3]
        assert os.getpid() not in work.map_each(process_of, range(4))
        assert {*work.map_each(process_of, [0]), *work.map_each(process_of, range(4), here=True)} == {os.getpid()}


def test_its_own_folder_ends_with_it():
    work = Work()
    folder = work.scratch
    assert folder.is_dir()
    del work
    assert not folder.exists()
