"""Exports among the inputs, and tags that no stage uses, are no change of the sources."""

import json
import shutil

import pytest
from PIL import Image

from epitransfer.pipeline.core.files.digests import FileDigests
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.pipeline.inputs.readers.files import find_tiles
from epitransfer.pipeline.inputs.source_digests import digest_used_sources
from epitransfer.pipeline.refine.settings import RefineConfig
from epitransfer.pipeline.score.settings import ScoreConfig
from tests.support.files.photo_files import write_photo
from tests.support.flights import copied, epitransfer

NAMESPACES = (
    'xmlns:xmp="http://ns.adobe.com/xap/1.0/" xmlns:exif="http://ns.adobe.com/exif/1.0/" '
    'xmlns:dc="http://purl.org/dc/elements/1.1/" xmlns:dji="http://www.dji.com/drone-dji/1.0/"'
)
RATING = {"xmp:Rating": "3", "xmp:CreatorTool": "digiKam", "dc:subject": "quarry"}
PLACE = {"exif:GPSLatitude": "27,30.6S", "exif:GPSLongitude": "82,36,36W"}
MOVED = PLACE | {"exif:GPSLatitude": "27,30.7S"}
ANGLE = {"dji:GimbalYawDegree": "10"}


def to_xmp(properties):
    attributes = " ".join(f'{name}="{value}"' for name, value in properties.items())
    return (
        '<x:xmpmeta xmlns:x="adobe:ns:meta/"><rdf:RDF xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#">'
        f"<rdf:Description {NAMESPACES} {attributes}/></rdf:RDF></x:xmpmeta>"
    ).encode()


def digest(config, run, stored=None):
    records = json.loads((run / "manifest.json").read_text())["stages"] if run.exists() else {}
    digests = FileDigests(run.parent / "digests.json")
    part = digest_used_sources(config.source_files(), digests, stored, records, run / "frames.parquet")
    digests.save()
    return part


@pytest.mark.parametrize(
    ("inside", "before", "after", "is_change"),
    [
        ({}, None, RATING, False),
        ({}, RATING, None, False),
        ({}, PLACE, PLACE | RATING, False),
        (PLACE | ANGLE, None, PLACE | ANGLE | RATING, False),
        ({}, None, PLACE, True),
        ({}, PLACE, MOVED, True),
        ({}, PLACE, None, True),
        ({}, PLACE, PLACE | ANGLE, True),
        (PLACE, PLACE, MOVED, True),
    ],
)
def test_an_xmp_file_counts_by_what_it_adds_to_its_photo(tmp_path, inside, before, after, is_change):
    (photos := tmp_path / "photos").mkdir()
    Image.new("RGB", (16, 16)).save(photos / "a.jpg", xmp=to_xmp(inside))
    config = IngestConfig(photos=str(photos))
    parts = [None]
    for properties in (before, after):
        (photos / "a.xmp").unlink(missing_ok=True)
        if properties:
            (photos / "a.xmp").write_bytes(to_xmp(properties))
        parts.append(digest(config, tmp_path / "run", parts[-1]))
    assert (parts[1] != parts[2]) == is_change


def test_the_digest_of_an_earlier_release_holds_until_a_file_changes(tmp_path):
    (photos := tmp_path / "photos").mkdir()
    write_photo(photos / "a.jpg")
    (photos / "a.xmp").write_bytes(to_xmp(PLACE))
    config = IngestConfig(photos=str(photos))
    earlier = FileDigests(tmp_path / "earlier.json").digest_all([photos / "a.jpg", photos / "a.xmp"])
    assert digest(config, tmp_path / "run", earlier) == earlier
    (photos / "a.xmp").write_bytes(to_xmp(MOVED))
    assert digest(config, tmp_path / "run", earlier) != earlier


def export(run, to, product):
    done = epitransfer("export", run, "--to", to, "--product", product, "--jobs", "1")
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_no_export_is_a_photo_or_a_log(small_run, tmp_path):
    (folder := tmp_path / "flight").mkdir()
    photo = write_photo(folder / "a.texture.jpg")
    (log := folder / "a.bin").write_bytes(b"log")
    run = copied(small_run, folder / "run")
    products = {
        "dsm.tif": "surface", "ortho.tif": "orthophoto", "pair.png": "pair", "depths": "depths", "web": "webmap",
        "my mesh.obj": "mesh", "model.colmap": "points",
    }  # fmt: skip
    for name, product in products.items():
        export(run, folder / name, product)
    assert epitransfer("compare", run, run, "--out", folder / "changes", "--no-site", "--jobs", "1").returncode == 0
    assert IngestConfig(photos=str(folder), logs=str(folder)).source_files() == [photo, log]
    assert IngestConfig(photos=f"{folder}/**/*").photo_files() == [str(photo)]


@pytest.mark.slow
@pytest.mark.parametrize("is_raster", [False, True])
def test_only_the_exports_of_the_flight_itself_are_no_change_of_its_reference(small_run, tmp_path, is_raster):
    run = copied(small_run, tmp_path / "run")
    (tiles := tmp_path / "tiles").mkdir()
    (survey := tiles / ("survey.asc" if is_raster else "survey.laz")).write_bytes(b"heights")
    configs = ScoreConfig(lidar=str(tiles)), RefineConfig(reference=str(tiles))
    stored = [digest(config, run) for config in configs]
    export(run, tiles / "own.laz", "points")
    export(run, tiles / "own.tif", "surface")
    (tiles / "own.tif.aux.xml").write_text("<PAMDataset/>")
    assert survey in find_tiles(str(tiles))
    for config, part in zip(configs, stored, strict=True):
        assert digest(config, run, part) == part
        assert digest(config, tmp_path / "other run", part) != part
    shutil.copy(survey, survey.with_stem("more"))
    assert digest(configs[0], run, stored[0]) != stored[0]
