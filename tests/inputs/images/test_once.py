"""A process hashes and prepares each photo once, and still notices one that has changed."""

import hashlib
import os
import pickle
import time
from unittest import mock

import pytest

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.files import digests
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.inputs.images.reading import check_photo, read_file
from epitransfer.pipeline.inputs.images.recent_photos import RecentPhotos


@pytest.mark.parametrize("read", [check_photo, read_file])
def test_a_photo_is_hashed_once_until_it_changes_even_with_its_size_and_date(tmp_path, read):
    file = tmp_path / "a.jpg"
    file.write_bytes(b"first")
    time.sleep(0.03)
    image = ImageFile(str(file), hashlib.sha256(b"first").hexdigest())
    assert digests.FileDigests(tmp_path / "digests.json").digest(file) == image.sha256
    with mock.patch.object(hashlib, "sha256", side_effect=AssertionError("hashed again")):
        read(image)

    before = file.stat()
    file.write_bytes(b"other")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    with pytest.raises(InputError, match="has changed"):
        read(image)
    file.unlink()
    with pytest.raises(InputError, match="cannot read"):
        read(image)


def test_a_file_that_changes_while_it_is_read_is_not_remembered(tmp_path):
    file = tmp_path / "a.jpg"
    file.write_bytes(b"first")
    time.sleep(0.03)
    version = digests.FileVersion(str(file))
    file.write_bytes(b"other")
    assert version.digest(b"first") == hashlib.sha256(b"first").hexdigest()
    assert digests.FileVersion(str(file)).digest() == hashlib.sha256(b"other").hexdigest()


def test_only_the_latest_photos_are_kept_and_none_travels():
    photos = RecentPhotos(2)
    prepared = []
    for name in "abacab":
        assert photos.get(name, lambda name=name: prepared.append(name) or name.upper()) == name.upper()
    assert "".join(prepared) == "abcb"
    assert pickle.loads(pickle.dumps(photos)).get("a", lambda: "anew") == "anew"  # noqa: S301
