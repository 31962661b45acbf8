"""Folders of a card repeat their names. Lists, masks and marks belong first to their own folder."""

import shutil

import pandas as pd
import pytest

from epitransfer.pipeline.ingest.georeferencing.named_rows import find_rows
from epitransfer.pipeline.inputs.images.masks import _assign_to_photos
from epitransfer.pipeline.inputs.readers.files import ImageNames, MaskFiles
from epitransfer.stages.commands.app import run as command_line

NAMES = ["DJI_1.JPG", "DJI_2.JPG"]


def list_photos(root, folder="{}"):
    return [f"{root}/{folder.format(card)}/{name}" for card in "abc" for name in NAMES]


@pytest.mark.parametrize(
    ("folder", "file"),
    [("{}", "{}/geo.txt"), ("{}/photos", "{}/ppk/geo.txt"), ("{}", "{}.csv"), ("{}/DCIM", "{}/p.csv")],
)
def test_each_list_places_the_photos_of_its_own_folder(tmp_path, folder, file):
    photos = list_photos(tmp_path, folder)
    lists = [f"{tmp_path}/{file.format(card)}" for card in "abc"]
    assert find_rows(photos, NAMES[::-1], lists[1], lists) == ({photos[3]: 0, photos[2]: 1}, "")


def test_the_row_of_a_deleted_photo_does_not_go_to_another_folder(tmp_path):
    first, _, *of_other = list_photos(tmp_path)[:4]
    lists = [f"{tmp_path}/{card}/geo.txt" for card in "ab"]
    assert find_rows([first, *of_other], NAMES, lists[0], lists) == ({first: 0}, "")


def test_an_ambiguous_name_is_told_with_both_photos(tmp_path):
    photos = list_photos(tmp_path)[:4]
    rows, warning = find_rows(photos, ["DJI_1.JPG", "b/DJI_2.JPG"], f"{tmp_path}/geo.txt", [])
    assert rows == {photos[3]: 1}
    assert f"DJI_1.JPG fits {photos[0]} and {photos[2]}" in warning


def test_marks_of_control_points_belong_to_the_folder_of_their_list(tmp_path):
    names = ImageNames({card: f"{card}/DJI_1.JPG" for card in "ab"})
    assert names.find_frames("DJI_1.JPG", f"{tmp_path}/b/gcp_list.txt") == ("b",)
    assert names.find_frames("DJI_1.JPG", f"{tmp_path}/b/old/../../gcp_list.txt") == ("a", "b")


@pytest.mark.parametrize(
    ("folder", "mask"),
    [
        ("{}", "b/masks/DJI_1.png"),
        ("{}", "masks/b/DJI_1.png"),
        ("{}", "b/DJI_1_mask.png"),
        ("{}/photos", "b/masks/DJI_1.png"),
    ],
)
def test_a_mask_belongs_to_the_photo_of_its_own_card(tmp_path, folder, mask):
    images = {card: f"{folder.format(card)}/DJI_1.JPG" for card in "abc"}
    file = f"{tmp_path}/{mask}"
    masks = MaskFiles((file,), frozenset([file]), frozenset())
    assert _assign_to_photos(images, masks, str(tmp_path)) == ({"b": [file]}, [])


@pytest.mark.slow
def test_two_folders_with_equal_names_get_the_poses_of_unique_names(small_flight, tmp_path):
    photos = sorted((small_flight / "photos").glob("*.JPG"))[:6]

    def ingest(out, *inputs):
        assert command_line(["run", *map(str, inputs), "--out", str(tmp_path / out), "--to", "ingest"]) == 0
        return pd.read_parquet(tmp_path / out / "frames.parquet").sort_values("time")

    tagged = ingest("tagged", *(f"--photos={photo}" for photo in photos)).set_index("frame_id")
    found = []
    for root, names in (("unique", range(6)), ("equal", [0, 1, 2] * 2)):
        lists = [tmp_path / root / card / "ppk.csv" for card in ("100MEDIA", "101MEDIA")]
        for number, (photo, name) in enumerate(zip(photos, names, strict=True)):
            file = lists[number // 3]
            if not file.exists():
                file.parent.mkdir(parents=True)
                file.write_text("image,latitude,longitude,altitude,sigma_horizontal_m,sigma_vertical_m\n")
            shutil.copy(photo, file.with_name(f"DJI_{name}.JPG"))
            latitude, longitude, height = tagged.loc[photo.stem, ["latitude_deg", "longitude_deg", "height_m"]]
            file.write_text(f"{file.read_text()}DJI_{name}.JPG,{latitude + 1e-5},{longitude},{height},0.05,0.1\n")
        found.append(ingest(f"{root}_run", "--photos", tmp_path / root, *(f"--logs={file}" for file in lists)))
    assert found[1].pose_source.str.contains("ppk.csv").all()
    columns = ["latitude_deg", "longitude_deg", "height_m", "qw", "qx", "qy", "qz"]
    assert found[1][columns].to_numpy() == pytest.approx(found[0][columns].to_numpy(), abs=1e-9)
