"""The pose of a link from exact geometry."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import CameraPose
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam
from epitransfer.pipeline.ingest.orientation import links
from epitransfer.pipeline.ingest.orientation.links import (
    SMALL_FEATURES,
    Link,
    LinkedPhoto,
    LinkFeatures,
    fit_link,
    link_photos,
    refit_links,
)
from epitransfer.pipeline.match.features import Features

CAMERA = Camera("pinhole", 640, 480, 450.0, 450.0, 319.5, 239.5)


@pytest.mark.parametrize("seed", range(8))
def test_low_relief_decides_between_the_two_poses_of_a_plane(seed):
    """Oblique photos without attitudes, of a camera that turns much and moves little."""
    rng = np.random.default_rng(seed)
    ref = CameraPose(enu_from_cam(*np.radians([0.0, -45.0, 0.0])), np.array([0.0, 0.0, 50.0]))
    src = CameraPose(
        enu_from_cam(*np.radians([rng.uniform(-25, 25), -55.0, 10.0])),
        ref.centre + np.array([rng.uniform(-4, 4), 8.0, -2.0]),
    )
    points = rng.uniform((-50, 15, 0), (50, 100, 4), (400, 3))
    pixels = np.array([CAMERA.project((points - pose.centre) @ pose.rotation) for pose in (ref, src)])
    pixels = (pixels + rng.normal(0.0, 0.15, pixels.shape))[:, CAMERA.contains(pixels).all(axis=0)]
    photos = (
        LinkedPhoto(0, ImageFile("", ""), CAMERA, CameraPose(np.full((3, 3), np.nan), pose.centre))
        for pose in (ref, src)
    )
    baseline = (src.centre - ref.centre) @ ref.rotation
    assert fit_link(*photos, *pixels).direction == pytest.approx(baseline / np.linalg.norm(baseline), abs=0.1)


@pytest.mark.parametrize("count", [300, 900])
def test_other_lenses_fit_the_kept_matches_and_give_the_same_link_as_new_ones(tmp_path, monkeypatch, count):
    rng = np.random.default_rng(0)
    poses = [CameraPose(enu_from_cam(0.0, -np.pi / 2, 0.0), np.array([east, 0.0, 50.0])) for east in (0.0, 8.0)]
    points, descriptors = rng.uniform((-20, -20, 0), (25, 20, 8), (count, 3)), rng.integers(0, 255, (count, 128), "u1")
    ones = np.ones(count, np.float32)
    found = [Features(CAMERA.project((points - one.centre) @ one.rotation), descriptors, ones, ones) for one in poses]
    monkeypatch.setattr(LinkFeatures, "read", lambda _, photo, __: found[photo.index])

    def link(camera, kept):
        pair = [LinkedPhoto(k, ImageFile(str(k), str(k)), camera, poses[k]) for k in (1, 0)]
        return link_photos(tmp_path, SMALL_FEATURES, [pair], kept=kept)[0]

    longer = replace(CAMERA, fx=520.0, fy=520.0)
    first, new = link(CAMERA, tmp_path), link(longer, None)
    monkeypatch.delattr(links, "mutual_matches")
    again = link(longer, tmp_path)
    assert (again.spread, again.n_matches) == (new.spread, new.n_matches)
    assert np.array_equal(again.ref_px, new.ref_px)
    assert again.spread == pytest.approx(first.spread * 450.0 / 520.0, rel=0.05)


def test_a_refitted_link_gets_the_pose_of_its_matches_and_keeps_their_number():
    poses = [CameraPose(enu_from_cam(0.0, -np.pi / 2, 0.0), np.array([east, 0.0, 50.0])) for east in (0.0, 8.0)]
    points = np.random.default_rng(0).uniform((-20, -20, 0), (25, 20, 8), (100, 3))
    pixels = [CAMERA.project((points - pose.centre) @ pose.rotation) for pose in poses]
    photos = [LinkedPhoto(k, ImageFile("", ""), CAMERA, pose) for k, pose in enumerate(poses)]
    (found,) = refit_links([(*photos, Link(0, 1, *pixels, 400, np.eye(3), np.array([0.0, 1.0, 0.0]), 0.1))])
    assert found.direction == pytest.approx([1.0, 0.0, 0.0], abs=0.01)
    assert found.n_matches == 400
