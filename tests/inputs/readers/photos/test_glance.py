"""`inspect` and `init` read only the ends of a photo, and find what the whole file says."""

from dataclasses import replace

import numpy as np
import pytest
from PIL import ExifTags, Image

from epitransfer.pipeline.inputs.readers.photos import photo_records
from epitransfer.pipeline.inputs.readers.photos.photo_records import glance_at_photo, read_photo


def write_photo(file, seed=0, profile_bytes=0):
    """Over a megabyte of noise. A colour profile lies between its tags and its size."""
    exif = Image.Exif()
    exif[ExifTags.Base.Model] = "FC3170"
    pixels = np.random.default_rng(0).integers(256, size=(1000, 1400), dtype=np.uint8)
    pixels[-8:] = np.random.default_rng(seed).integers(256, size=1400)
    Image.fromarray(pixels).save(file, quality=95, exif=exif, icc_profile=b"x" * profile_bytes)
    return str(file)


@pytest.mark.parametrize("profile_bytes", [0, 200_000, 400_000])
def test_the_tags_are_those_of_the_whole_file(tmp_path, profile_bytes):
    photo = write_photo(tmp_path / "a.jpg", profile_bytes=profile_bytes)
    found = glance_at_photo(photo)
    assert (found.model, found.width, found.height) == ("FC3170", 1400, 1000)
    assert replace(found, sha256="") == replace(read_photo(photo), sha256="")


def test_only_copies_have_one_digest_and_no_file_is_read_whole(tmp_path, monkeypatch):
    monkeypatch.delattr(photo_records, "read_source")
    seeds = {"a": 0, "copy": 0, "other": 1}
    one, copy, other = (glance_at_photo(write_photo(tmp_path / f"{name}.jpg", seeds[name])).sha256 for name in seeds)
    assert one == copy != other


def test_a_cut_photo_is_named(tmp_path):
    photo = write_photo(file := tmp_path / "a.jpg")
    file.write_bytes(file.read_bytes()[:700_000])
    assert "damaged or truncated" in glance_at_photo(photo).image_problem
