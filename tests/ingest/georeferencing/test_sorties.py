"""Which photos belong to one camera on one take-off, on cards without pixels."""

from dataclasses import replace
from datetime import timedelta

import numpy as np
import pytest

from epitransfer.pipeline.core.geometry.paths import guess_sorties
from epitransfer.pipeline.ingest.georeferencing.exposure_marks import MarkAssignment
from epitransfer.pipeline.ingest.georeferencing.located_photos import locate_photos
from epitransfer.pipeline.ingest.georeferencing.logged_flight import LoggedFlight
from epitransfer.pipeline.ingest.georeferencing.photo_poses import georeference
from epitransfer.pipeline.ingest.georeferencing.sorties import find_sorties
from epitransfer.pipeline.ingest.inspection import describe
from epitransfer.pipeline.inputs.readers.photos.dji_tags import PhotoPosition
from epitransfer.pipeline.inputs.readers.photos.photo_records import PhotoRecord
from epitransfer.pipeline.refine.flight.lens_calibration import LensCalibration
from tests.support.ingesting import flight, ingest
from tests.support.scenes.logged_strip import BEGIN, HOME
from tests.support.scenes.untidy_cards import LENS

COUNT = 24


def list_places(east_m=0.0):
    """Three strips, there and back."""
    strip, step = np.divmod(np.arange(COUNT), 8)
    return np.column_stack([east_m + 25.0 * strip, 15.0 * np.where(strip % 2, 7 - step, step), np.full(COUNT, 60.0)])


def fly(name="a/DJI_{:04}.JPG", first=1, start_s=0.0, east_m=0.0, *, is_tagged=True, **tags):
    photos = []
    for k, place in enumerate(np.column_stack(HOME.geodetic_from_enu(list_places(east_m)))):
        location = name.format(first + k)
        position = PhotoPosition(place[0], place[1], "exif position") if is_tagged else None
        time = BEGIN + timedelta(seconds=start_s + 3.0 * k)
        photo = PhotoRecord(location, location, make="A", model="B", time=time, position=position, camera=LENS)
        photos.append(replace(photo, **{"relative_m": 60.0, "absolute_m": 460.0, **tags}))
    return photos


def rename(photos, names):
    return [replace(photo, location=name) for photo, name in zip(photos, names, strict=True)]


def shuffle(photos):
    return [photos[k] for k in np.random.default_rng(0).permutation(len(photos))]


def group(photos, rule="auto"):
    return {frozenset(photo.location for photo in sortie.photos) for sortie in find_sorties(shuffle(photos), rule)}


ONE = {
    "plain": fly(),
    "two folders of a card": fly("DCIM/100MEDIA/DJI_{:04}.JPG", 976)
    + fly("DCIM/101MEDIA/DJI_{:04}.JPG", 1, 72.0, 75.0),
    "a counter that wraps": rename(fly(), (f"DSC{(9990 + k) % 9999 + 1:05}.JPG" for k in range(COUNT))),
    "sorted into folders by turns": rename(fly(), (f"{'ab'[k % 2]}/DJI_{k:04}.JPG" for k in range(COUNT))),
    "numbered at random": rename(fly(), (f"{k:03}.jpg" for k in shuffle(range(COUNT)))),
    "without numbers": rename(fly(), (f"{chr(97 + k)}.jpg" for k in shuffle(range(COUNT)))),
    "frames of a video": rename(fly(), (f"frame{90 * k:06}.jpg" for k in range(COUNT))),
    "without times": fly(time=None),
    "some without times": [replace(one, time=None) if k % 5 == 0 else one for k, one in enumerate(fly())],
    "an editor has removed serial numbers": [replace(one, serial="7" * (k % 3 > 0)) for k, one in enumerate(fly())],
    "wrong positions": [replace(one, position=fly()[0].position) if k % 4 == 3 else one for k, one in enumerate(fly())],
    "a wait in the air": fly() + fly(first=25, start_s=160.0, east_m=75.0),
}


@pytest.mark.parametrize("case", ONE)
def test_one_camera_on_one_takeoff_is_one_sortie(case):
    assert len(group(ONE[case])) == 1


# Both sorties, and whether they are of one camera.
TWO = {
    "a second battery": (fly(), fly(first=25, start_s=400.0), True),
    "a quick start from another level": (fly(), fly(first=25, start_s=160.0, absolute_m=468.0), True),
    "a clock that starts again": (fly(), fly(first=25, start_s=1.0), True),
    "two serial numbers": (fly(serial="1"), fly(first=25, start_s=80.0, serial="2"), False),
    "two drones": (fly(), fly("b/DJI_{:04}.JPG", start_s=1.0, east_m=80.0), False),
    "two drones in one folder": (fly(), fly("a/DJI_{:04} (1).JPG", start_s=1.0, east_m=80.0), False),
    "two drones numbered together": (
        rename(fly(), (f"{2 * k:03}.jpg" for k in range(COUNT))),
        rename(fly(start_s=1.0, east_m=80.0), (f"{2 * k + 1:03}.jpg" for k in range(COUNT))),
        False,
    ),
    "two cameras on one trigger": (fly(is_tagged=False), fly("b/DJI_{:04}.JPG", 301, 4.0, is_tagged=False), False),
}


@pytest.mark.parametrize("case", TWO)
def test_each_camera_and_takeoff_has_a_sortie_and_each_camera_a_lens(case):
    one, other, is_one_camera = TWO[case]
    assert group(one + other) == {frozenset(photo.location for photo in some) for some in (one, other)}
    records = georeference(one + other, [], {}).records
    located = locate_photos(records, MarkAssignment({}, {}), root="", height_datum="auto", geoid=None)
    assert len(located.lenses) == 2 - is_one_camera
    if one[0].position:
        log = LoggedFlight(located.frames, located.lenses).to_flight()
        assert len(LensCalibration.from_flight(log).cameras) == 2 - is_one_camera
        assert [pose.sortie for pose in log.logged_poses.values()] == [1] * COUNT + [2] * COUNT


@pytest.mark.parametrize(("case", "count"), [("two folders of a card", 2), ("sorted into folders by turns", 2)])
def test_the_user_may_make_each_folder_a_sortie(case, count):
    assert len(group(ONE[case], "folders")) == count
    assert len(group([*TWO["a second battery"][0], *TWO["a second battery"][1]], "folders")) == 1


@pytest.mark.parametrize(("later_s", "east_m"), [(1.0, 80.0), (400.0, 0.0)])
def test_an_earlier_run_gets_its_sorties_from_times_and_positions(later_s, east_m):
    time_s = 3.0 * np.arange(COUNT)
    found = guess_sorties(np.append(time_s, time_s + later_s), np.vstack([list_places(), list_places(east_m)]))
    assert found.tolist() == [0] * COUNT + [1] * COUNT


@pytest.mark.slow
def test_the_user_sees_the_sorties_and_can_overrule_them(tmp_path):
    for folder, serial in (("a", "A1"), ("b", "B2")):
        flight(tmp_path / folder, xA431=serial, x9291=str(ord(folder)))
    described = describe(str(tmp_path))[0]["sorties"]
    assert [(one["serial"], one["first"]) for one in described] == [("A1", "a/DJI_0001.JPG"), ("B2", "b/DJI_0001.JPG")]
    found = ingest(tmp_path)
    assert found.known["sorties"] == described
    assert {(row["image"][0], row["sortie"]) for row in found.rows("frames")} == {("a", 1), ("b", 2)}
    assert len(found.rows("cameras")) == 2
    (tmp_path / "a/more").mkdir()
    (tmp_path / "a/DJI_0003.JPG").rename(tmp_path / "a/more/DJI_0003.JPG")
    assert len(ingest(tmp_path).known["sorties"]) == 2
    assert len(ingest(tmp_path, sorties="folders").known["sorties"]) == 3


def test_a_counter_of_three_digits_turns_within_a_flight():
    names = [f"a/{100 + (990 + k) // 999}MEDIA/DJI_{(990 + k) % 999 + 1:04}.JPG" for k in range(COUNT)]
    (sortie,) = find_sorties(rename(fly(), names))
    assert len(sortie.photos) == COUNT
