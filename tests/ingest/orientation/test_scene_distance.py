"""Distances that follow the flight: measured from the photos, and the pairs that `pair` selects with them."""

from __future__ import annotations

import json
import re
from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from epitransfer.pipeline.core.errors import EmptyResultError
from epitransfer.pipeline.core.geometry.arrays import Floats
from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.core.geometry.poses import MeasuredPose, PoseSigmas
from epitransfer.pipeline.core.geometry.rotations import enu_from_cam, quaternion_from_rotation
from epitransfer.pipeline.ingest.orientation.scene_distance import PairDistance, combine_pairs, measure_points
from epitransfer.pipeline.pair.settings import PairConfig
from epitransfer.schemas import CAMERAS, FRAMES
from epitransfer.stages.engine.stage import Context
from epitransfer.stages.pair import run
from tests.support.flights import camera_row
from tests.support.ingesting import ingest

LENS = Camera("pinhole", 4000, 3000, 2800.0, 2800.0, 1999.5, 1499.5)
ROOM = {"distance_m": 3.0, "above_ground_m": None, "relative_error": 0.01}
SIGMAS = PoseSigmas(np.full(3, 0.05), np.radians([0.25, 0.08, 0.08]))


def measured(points: Floats, *, up: float, step: float, pitch_deg: float) -> dict[str, float | None] | None:
    rotation = enu_from_cam(0.0, np.radians(pitch_deg), 0.0)
    poses = [MeasuredPose(rotation, np.array([0.0, y, up]), SIGMAS, SIGMAS) for y in (step, 0.0)]
    pair = measure_points(points - poses[0].centre, *poses)
    return combine_pairs([pair]) if pair else None


@pytest.mark.parametrize(("up", "step", "pitch_deg"), [(30.0, 4.0, -90.0), (120.0, 20.0, -90.0), (31.0, 5.0, -20.0)])
def test_the_ground_is_measured(up: float, step: float, pitch_deg: float) -> None:
    rng = np.random.default_rng(0)
    ahead = up / np.tan(np.radians(-pitch_deg))
    ground = np.column_stack([rng.uniform(-0.4, 0.4, (200, 2)) * up + (0.0, ahead), rng.normal(0.0, 0.02 * up, 200)])
    found = measured(ground, up=up, step=step, pitch_deg=pitch_deg)
    assert found is not None
    assert found["above_ground_m"] == pytest.approx(up, rel=0.02)
    assert (found["relative_error"] or 0.0) < 0.2


def test_a_room_has_a_distance_and_no_ground() -> None:
    points = np.random.default_rng(0).uniform((-2.0, 1.0, 0.0), (2.0, 5.0, 2.5), (200, 3))
    found = measured(points, up=1.5, step=0.2, pitch_deg=-5.0)
    assert found is not None
    assert found["above_ground_m"] is None
    assert 2.0 < (found["distance_m"] or 0.0) < 4.5


def test_a_hover_measures_nothing() -> None:
    """10 cm at 40 m: the errors of the poses are larger than the parallax."""
    ground = np.column_stack([np.random.default_rng(0).uniform(-15.0, 15.0, (200, 2)), np.zeros(200)])
    assert measured(ground, up=40.0, step=0.1, pitch_deg=-90.0) is None
    assert combine_pairs([]) is None


def test_photos_of_two_places_that_look_alike_do_not_decide() -> None:
    # Measured on the example flight, between its two strips.
    alike = PairDistance(873.1, 14.5, 0.17, 0.00010, 0.0012)
    found = combine_pairs([alike, *[PairDistance(70.0, 29.5, 0.88, 0.00122, 0.0148)] * 22])
    assert found is not None
    assert (found["distance_m"], found["above_ground_m"]) == (70.0, 30.0)


def test_a_hover_before_the_flight_does_not_decide() -> None:
    hover = PairDistance(9.0, 8.0, 0.9, 0.05, 0.6)
    found = combine_pairs([*[hover] * 50, *[PairDistance(80.0, 75.0, 0.95, 0.0004, 0.01)] * 10])
    assert found is not None
    assert found["distance_m"] == 80.0


def test_a_pair_with_a_wrong_attitude_does_not_decide() -> None:
    """It finds a near scene, for which its baseline seems long."""
    good = PairDistance(80.0, 78.0, 1.0, 0.1 / 7.5, 0.2)
    wrong = PairDistance(11.0, 10.0, 0.4, 0.1 / 5.0, 0.3)
    found = combine_pairs([wrong, *[good] * 8])
    assert found is not None
    assert found["above_ground_m"] == 78.0


@dataclass
class PairContext:
    """What the stage `pair` reads and writes."""

    frames: pa.Table
    scene: dict[str, Any] | None
    known: dict[str, Any] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    pairs: list[dict[str, Any]] = field(default_factory=list)

    def read(self, name: str) -> pa.Table:
        return self.frames if name == "frames" else CAMERAS.from_rows([camera_row("lens", LENS)])

    def facts(self, stage: str) -> dict[str, Any]:
        assert stage == "ingest"
        return {"scene": self.scene}

    def write(self, name: str, table: pa.Table) -> None:
        assert name == "pairs"
        self.pairs = [row for row in table.to_pylist() if row["selected"]]

    def map_each(self, function, items, **_):
        return map(function, items)

    facts_of, record_facts = Context.facts_of, Context.record_facts

    def record_fact(self, key: str, value: Any) -> None:
        self.known[key] = json.loads(json.dumps(value))

    def warn(self, text: str) -> None:
        self.warnings.append(text)


def frames_table(centres: Floats, *, yaw: Any = 0.0, pitch: float = -90.0, logged_m: float | None = None) -> pa.Table:
    angles = np.broadcast_arrays(np.radians(yaw), np.radians(pitch), np.zeros(len(centres)))
    quaternions = quaternion_from_rotation(enu_from_cam(*angles))
    sigmas = {
        f"{own}sigma_{name}": 0.1
        for own in ("", "own_")
        for name in ("east_m", "north_m", "up_m", "yaw_deg", "pitch_deg", "roll_deg")
    }
    texts = dict.fromkeys(("image", "image_sha256", "time_source", "height_datum", "pose_source", "problem"), "")
    begin = datetime(2024, 6, 1, tzinfo=UTC)
    return FRAMES.from_rows(
        {
            "frame_id": f"{k:03d}", "camera_id": "lens", "usable": True, "time": begin + timedelta(seconds=k),
            "above_takeoff_m": logged_m, **texts, **sigmas,
            **dict(zip(("east_m", "north_m", "up_m"), centre.tolist(), strict=True)),
            **dict(zip(("qw", "qx", "qy", "qz"), quaternion.tolist(), strict=True)),
        }
        for k, (centre, quaternion) in enumerate(zip(centres, quaternions, strict=True))
    )  # fmt: skip


def strips(along_m: float, across_m: float, up_m: float, *, photos: int = 8, lines: int = 3) -> tuple[Floats, Floats]:
    """Centres and headings of strips flown to and fro."""
    line, place = np.divmod(np.arange(photos * lines), photos)
    place = np.where(line % 2, photos - 1 - place, place)
    return np.column_stack([line * across_m, place * along_m, np.full(len(line), up_m)]), np.where(line % 2, 180.0, 0.0)


def paired(context: PairContext, **keys: Any) -> PairContext:
    run(PairConfig(**keys), context)  # type: ignore[arg-type]
    if context.refusal:
        raise context.refusal
    return context


@pytest.mark.parametrize("height_from", ["log", "photos"])
@pytest.mark.parametrize(
    ("along_m", "across_m", "up_m"), [(4.0, 12.0, 30.0), (16.0, 60.0, 120.0), (30.0, 45.0, 75.0), (1.5, 6.0, 15.0)]
)
def test_flights_of_any_height_need_no_setting(along_m: float, across_m: float, up_m: float, height_from: str) -> None:
    centres, yaw = strips(along_m, across_m, up_m)
    logged = up_m if height_from == "log" else None
    scene = {"distance_m": 1.1 * up_m, "above_ground_m": up_m, "relative_error": 0.02}
    found = paired(PairContext(frames_table(centres, yaw=yaw, logged_m=logged), None if logged else scene))
    assert not found.warnings
    assert found.known["distances"]["scene_m"] == pytest.approx(up_m, rel=0.01)
    names = [(int(pair["ref_frame_id"]), int(pair["src_frame_id"])) for pair in found.pairs]
    per_photo = Counter(photo for pair in names for photo in pair)
    assert set(per_photo) == set(range(24))
    assert np.mean(list(per_photo.values())) <= 8.0
    # Each photo of the middle strip is tied to both of its neighbours.
    tied = {(photo, other // 8) for pair in names for photo, other in (pair, pair[::-1])}
    assert {(photo, line) for photo in range(8, 16) for line in (0, 2)} <= tied


def test_a_room_needs_no_setting() -> None:
    centres = np.column_stack([0.25 * np.arange(10), np.zeros(10), np.full(10, 1.5)])
    found = paired(PairContext(frames_table(centres, pitch=-5.0), ROOM))
    assert len(found.pairs) >= 10
    assert max(pair["baseline_m"] for pair in found.pairs) <= 3.0
    assert found.known["distances"]["nearest_m"] < 0.5


def test_explicit_limits_keep_their_meaning() -> None:
    centres, yaw = strips(4.0, 12.0, 30.0)
    found = paired(PairContext(frames_table(centres, yaw=yaw, logged_m=30.0), None), baseline_m=(3.0, 5.0))
    assert {round(pair["baseline_m"]) for pair in found.pairs} == {4}


def test_the_photos_correct_a_take_off_from_a_hill() -> None:
    centres, yaw = strips(16.0, 60.0, 120.0)
    scene = {"distance_m": 125.0, "above_ground_m": 120.0, "relative_error": 0.02}
    found = paired(PairContext(frames_table(centres, yaw=yaw, logged_m=20.0), scene))
    assert found.known["distances"]["scene_m"] == 120.0
    assert "120 m from the photos is used, not 20 m" in found.warnings[0]
    # A vague measurement changes nothing.
    vague = paired(PairContext(frames_table(centres, yaw=yaw, logged_m=90.0), scene | {"relative_error": 0.3}))
    assert vague.known["distances"]["scene_m"] == 90.0


def test_an_unknown_height_is_said() -> None:
    centres, yaw = strips(4.0, 12.0, 50.0)
    found = paired(PairContext(frames_table(centres, yaw=yaw), None))
    assert "the height above ground is unknown" in found.warnings[0]
    assert found.known["assumed_above_ground_m"] == 50.0


@pytest.mark.parametrize(
    ("keys", "names"),
    [
        ({"baseline_m": (1.0, 3.0)}, {"baseline_m"}),
        ({"min_overlap": 0.95}, {"min_overlap"}),
        ({"baseline_m": (1.0, 3.0), "min_overlap": 0.99}, {"baseline_m", "min_overlap"}),
        ({"epipole_margin_px": 1e6}, {"epipole_margin_px"}),
    ],
)
def test_the_hint_names_the_setting_and_works(keys: dict[str, Any], names: set[str]) -> None:
    centres, yaw = strips(4.0, 12.0, 30.0, lines=1)
    # Level flight with a camera 5 deg off the vertical, so that the epipoles are not at infinity.
    context = PairContext(frames_table(centres, yaw=yaw, pitch=-85.0, logged_m=30.0), None)
    with pytest.raises(EmptyResultError) as caught:
        paired(context, **keys)
    assert f"by pair.{next(iter(keys))}" in caught.value.found
    advice = dict(re.findall(r"--set pair\.(\w+)='([^']+)'", caught.value.hint))
    assert set(advice) == names
    assert paired(context, **keys | {key: json.loads(value) for key, value in advice.items()}).pairs


def test_forward_motion_is_used_unless_the_user_limits_the_epipole() -> None:
    centres = np.column_stack([np.zeros(8), 0.3 * np.arange(8), np.full(8, 1.5)])
    context = PairContext(frames_table(centres, pitch=0.0), ROOM)
    assert len(paired(context).pairs) >= 7
    assert all(pair["epipole_margin_px"] < 0.0 for pair in context.pairs)
    why = "the camera moves towards the scene, though it is beyond pair.epipole_margin_px"
    assert {pair["chosen_because"] for pair in context.pairs} == {why}
    with pytest.raises(EmptyResultError) as caught:
        paired(context, roi="image")
    advice = dict(re.findall(r"--set pair\.(\w+)='([^']+)'", caught.value.hint))
    assert paired(context, roi="image", **{key: json.loads(value) for key, value in advice.items()}).pairs


def test_a_hover_gets_no_useless_hint() -> None:
    centres = np.array([0.0, 0.0, 30.0]) + np.random.default_rng(0).normal(0.0, 0.03, (6, 3))
    with pytest.raises(EmptyResultError) as caught:
        paired(PairContext(frames_table(centres, logged_m=30.0), None))
    assert "--set pair.baseline_m" not in caught.value.hint
    assert "the camera must move between photos" in caught.value.hint


@pytest.mark.real
def test_real_photos_without_heights_tell_them(shared: Path) -> None:
    """The altitude in these tags is nonsense; the ground is 60 to 65 m below."""
    found = ingest(shared / "data/photos/sheffield_cross")
    assert 58.0 < found.known["scene"]["above_ground_m"] < 67.0
