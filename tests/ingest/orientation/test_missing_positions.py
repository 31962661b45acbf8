"""Rendered photos with missing, noisy or wrong positions keep their true shape."""

import json
import re

import numpy as np
import pyarrow.parquet as pq
import pytest
from PIL import Image
from scipy.ndimage import uniform_filter
from scipy.spatial.distance import pdist

from epitransfer.pipeline.example.site import ORIGIN
from epitransfer.stages.commands.app import run as command_line
from tests.support.files.tag_damages import EditedPhoto
from tests.support.flights import epitransfer, outputs
from tests.support.real_data import optional
from tests.support.scenes.survey_photos import FRAMES

SHUFFLED = (0, 5, 2, 7, 1, 4, 6, 3)


def edited(survey, out, change):
    out.mkdir()
    for k, file in enumerate(sorted(survey[0].iterdir())):
        change(k, photo := EditedPhoto(file))
        photo.save(out)
    return out


def run(photos, out, *more, last="ingest"):
    return command_line([*map(str, ("run", "--photos", photos, "--out", out, "--jobs", 1, "--to", last, *more))])


def facts(out):
    return json.loads((out / "manifest.json").read_text())["stages"]["ingest"]["facts"]


def centres(out, table="frames"):
    rows = pq.read_table(out / f"{table}.parquet").sort_by("frame_id").to_pylist()
    return np.array([(row["east_m"], row["north_m"], row["up_m"]) for row in rows], float)


def scale_of(found, truth, within=0.01):
    """Asserts that all distances between the cameras have one ratio to the true ones, and returns it."""
    ours, theirs = pdist(found), pdist(truth.centre_in_enu_m)
    scale = ours.sum() / theirs.sum()
    assert np.abs(ours / scale - theirs).max() < within * theirs.max()
    return scale


def slope_deg(found, truth):
    """By how much the plane of the cameras is tilted against the true one."""
    level = np.column_stack([truth.centre_in_enu_m[:, :2], np.ones(FRAMES)])
    off_m = found[:, 2] / scale_of(found, truth) - truth.centre_in_enu_m[:, 2]
    return np.degrees(np.linalg.norm(np.linalg.lstsq(level, off_m)[0][:2]))


@pytest.fixture(scope="module")
def bare(survey, tmp_path_factory):
    return edited(survey, tmp_path_factory.mktemp("bare") / "photos", lambda _, photo: photo.remove_pose())


@pytest.mark.slow
def test_photos_without_poses_give_the_true_shape_in_a_level_frame(survey, bare, tmp_path):
    assert run(bare, tmp_path, last="refine") == 0
    found = facts(tmp_path)
    assert (found["world"], found["origin"], found["placement"]["by"]) == ("local", None, "nothing")
    scale_of(centres(tmp_path, "poses"), survey[1], 0.002)
    assert slope_deg(centres(tmp_path, "poses"), survey[1]) < 2.0 * found["placement"]["tilt_sigma_deg"] < 8.0


@pytest.mark.slow
def test_without_times_and_in_any_order_the_photos_find_each_other(survey, bare, tmp_path):
    (photos := tmp_path / "photos").mkdir()
    for file, name in zip(sorted(bare.iterdir()), "hcfaebgd", strict=True):
        photo = EditedPhoto(file)
        for tags in (photo.tags, photo.exif):
            for tag in [tag for tag, value in tags.items() if isinstance(value, str) and value.count(":") == 4]:
                del tags[tag]
        photo.save(photos)
        (photos / file.name).rename(photos / f"{name}.jpg")
    assert run(photos, tmp_path / "run") == 0
    assert pq.read_table(tmp_path / "run/frames.parquet")["time"].null_count == FRAMES
    scale_of(centres(tmp_path / "run")[["abcdefgh".index(name) for name in "hcfaebgd"]], survey[1])


@pytest.mark.slow
def test_two_processes_give_the_same_bytes(bare, tmp_path):
    assert run(bare, tmp_path / "one", last="refine") == 0
    done = epitransfer("run", "--photos", bare, "--out", tmp_path / "two", "--jobs", 2, "--to", "refine")
    assert done.returncode == 0, done.stderr
    assert outputs(tmp_path / "one") == outputs(tmp_path / "two")


@pytest.mark.slow
def test_photos_without_positions_join_those_that_have_them(survey, tmp_path):
    photos = edited(survey, tmp_path / "photos", lambda k, photo: photo.remove_pose() if k in (0, 3, 5) else None)
    assert run(photos, tmp_path / "run") == 0
    assert "placement" not in facts(tmp_path / "run")
    assert scale_of(centres(tmp_path / "run"), survey[1]) == pytest.approx(1.0, abs=0.005)
    rows = pq.read_table(tmp_path / "run/frames.parquet").to_pylist()
    assert all(row["usable"] and row["latitude_deg"] for row in rows)
    assert [k for k, row in enumerate(rows) if "position from matches" in row["pose_source"]] == [0, 3, 5]


def noisy_places(survey, noise_m):
    """Latitude, longitude and height of each photo."""
    return np.column_stack(
        ORIGIN.geodetic_from_enu(np.random.default_rng(3).normal(survey[1].centre_in_enu_m, noise_m))
    )


def write_list(survey, places, file):
    names = [photo.name for photo in sorted(survey[0].iterdir())]
    rows = [f"{name},{lat:.9f},{lon:.9f},{height:.3f}" for name, (lat, lon, height) in zip(names, places, strict=True)]
    file.write_text("\n".join(["image,latitude,longitude,altitude", *rows]))
    return file


@pytest.mark.slow
@pytest.mark.parametrize("source", ["tags", "list"])
def test_positions_that_are_metres_off_place_the_model_but_do_not_bend_it(survey, bare, tmp_path, source):
    places = noisy_places(survey, 10.0)
    if source == "tags":
        given = [edited(survey, tmp_path / "photos", lambda k, photo: photo.set_position(*places[k, :2]))]
    else:
        given = [bare, "--logs", write_list(survey, places, tmp_path / "list.csv")]
    assert run(given[0], tmp_path / "run", *given[1:], last="refine") == 0
    placement = facts(tmp_path / "run")["placement"]
    assert placement["by"] == "positions"
    assert placement["noise_m"][0] == pytest.approx(10.0, rel=0.5)
    scale = scale_of(centres(tmp_path / "run", "poses"), survey[1], 0.002)
    assert abs(scale - 1.0) < 2.5 * placement["scale_sigma"] < 0.4


@pytest.mark.slow
def test_one_old_fix_in_all_photos_stops_and_its_hint_gives_the_shape(survey, tmp_path, capsys):
    def repeat_fix(_, photo):
        photo.set_position(ORIGIN.latitude_deg, ORIGIN.longitude_deg)
        photo.change_xmp("RelativeAltitude", lambda _: 80.0)

    photos = edited(survey, tmp_path / "photos", repeat_fix)
    assert run(photos, tmp_path / "run") == 4
    error = capsys.readouterr().err
    assert f"the logged positions of {FRAMES} photos are not used" in error
    assert run(photos, tmp_path / "run", *re.findall(r"--set \S+", error)[-1].split()) == 0
    assert facts(tmp_path / "run")["placement"]["by"] == "nothing"
    scale_of(centres(tmp_path / "run"), survey[1])


@pytest.mark.slow
def test_a_list_of_other_photos_is_refused(survey, bare, tmp_path, capsys):
    listed = write_list(survey, noisy_places(survey, 0.1)[[*SHUFFLED]], tmp_path / "list.csv")
    assert run(bare, tmp_path / "run", "--logs", listed) == 4
    assert "the logged positions do not belong to these photos" in capsys.readouterr().err


@pytest.mark.slow
def test_the_same_positions_in_the_tags_stop_the_run(survey, tmp_path, capsys):
    (photos := tmp_path / "photos").mkdir()
    files = sorted(survey[0].iterdir())
    for file, k in zip(files, SHUFFLED, strict=True):
        with Image.open(files[k]) as tagged, Image.open(file) as picture:
            picture.save(photos / file.name, quality=95, exif=tagged.getexif(), xmp=tagged.info["xmp"])
    assert run(photos, tmp_path / "run") == 4
    assert "the photos move otherwise" in capsys.readouterr().err


@pytest.mark.real
def test_equal_modules_are_no_parallax(shared, tmp_path):
    assert run(optional(shared / "cases/flights/solar_park_refused/photos"), tmp_path, last="fuse") == 0
    height_m = pq.read_table(tmp_path / "points", columns=["z"])["z"].to_numpy()
    # The tables are 2.2 m high, and the barometer is a little off.
    assert np.mean((height_m > -1.0) & (height_m < 4.5)) > 0.9


@pytest.mark.real
def test_photos_of_a_room_without_any_tags_give_its_true_shape_and_focal_length(shared, tmp_path):
    folder = optional(shared / "data/truth/hololens")
    assert run(folder / "images", tmp_path, last="refine") == 0
    rows = sorted(line.split(",") for line in (folder / "selected_frames.csv").read_text().split()[1:])
    truth = np.loadtxt(folder / "poses.txt").reshape(-1, 4, 4)[[int(row) for _, row in rows], :3, 3]
    assert np.corrcoef(pdist(centres(tmp_path, "poses")), pdist(truth))[0, 1] > 0.999
    found = pq.read_table(tmp_path / "refined_cameras.parquet")["fx"][0].as_py()
    assert found == pytest.approx(np.loadtxt(folder / "K.txt")[0, 0], rel=0.03)


@pytest.mark.real
def test_a_turntable_is_mapped_with_the_mask_that_the_hint_asks_for(shared, tmp_path):
    folder = optional(shared / "cases/flights/turntable_still_room")
    photos, out, mask = folder / "photos", tmp_path / "run", tmp_path / "mask.png"
    assert "--set ingest.masks=FILE" in epitransfer("run", "--photos", photos, "--out", out, "--jobs", 1).stderr
    greys = [np.asarray(Image.open(file).convert("L")) for file in sorted(photos.iterdir())]
    Image.fromarray(uniform_filter(np.std(greys, axis=0), 9) > 8.0).save(mask)
    assert run(photos, out, "--set", f"ingest.masks={mask}", last="refine") == 0
    found = pdist(centres(out, "poses"))
    true_m = pdist(np.loadtxt(folder / "truth.csv", delimiter=",", skiprows=1, usecols=(1, 2, 3)))
    assert found * true_m.sum() / found.sum() == pytest.approx(true_m, abs=0.005)
