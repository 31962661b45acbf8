"""Spatial resection: the pose of a photo that is left over, from its matches with the points of the model.

A few matches with each of several photos give no relative orientation, or a wrong one. Together they give this pose.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import cast

import numpy as np

from pipeline._released.second_pass import build_model
from pipeline.geometry.arrays import Floats
from pipeline.orientation.links import Link, LinkedPhoto, link_by_poses, pixel_size
from pipeline.orientation.options import OrientationOptions
from pipeline.orientation.reconstruction import Reconstruction
from pipeline.orientation.resection import _resect

ModelPoints = Mapping[int, Mapping[complex, Floats]]
"""Points (3,) by the index of a photo, and by the pixel of their feature in it: column + i row."""


def triangulate_links(links: Iterable[Link], photos: Sequence[LinkedPhoto]) -> ModelPoints:
    """The points of links between photos whose `logged` poses are those of the model."""
    model = build_model(photos, list(links))
    seen = {photo.index: model.list_points(photo.index) for photo in photos}
    return {k: dict(zip((pixels @ (1.0, 1j)).tolist(), points, strict=True)) for k, (pixels, points) in seen.items()}


def resect_photo(
    photo: LinkedPhoto,
    matches: Sequence[tuple[LinkedPhoto, Floats, Floats]],
    points: ModelPoints,
    options: OrientationOptions,
) -> list[Link]:
    """The links of a photo under its resected pose; none if too few points agree with one.

    `matches` has photos of the model, each with the matched pixels (n, 2) of `photo` and its own.
    """

    def list_points(index: int) -> tuple[Floats, Floats]:
        known = points.get(index, {})
        return np.array(list(known), complex).view(float).reshape(-1, 2), np.reshape(list(known.values()), (-1, 3))

    cameras = {photo.index: photo.camera} | {other.index: other.camera for other, _, _ in matches}
    pixel_rad = pixel_size(photo.camera) / photo.camera.focal_px
    model = SimpleNamespace(cameras=cameras, list_points=list_points, measure_pixel=lambda _: pixel_rad)
    numbered = [(other.index, own_px, other_px) for other, own_px, other_px in matches]
    if not matches or not (pose := _resect(cast("Reconstruction", model), photo.index, numbered, options)):
        return []
    posed = replace(photo, logged=pose)
    links = (
        link_by_poses(posed, other, own_px, other_px)
        if photo.index > other.index
        else link_by_poses(other, posed, other_px, own_px)
        for other, own_px, other_px in matches
    )
    return [link for link in links if link]
