"""Card folders are used again, and sites are finished a day later. No delivery is lost, whenever `season` is called."""

import os
import random
import shutil
from contextlib import suppress
from itertools import count
from unittest import mock

import cv2
import numpy as np
import pandas as pd
import pytest

from epitransfer.pipeline.core.geometry.cameras import Camera
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.stages.commands.seasons import earlier_flight
from epitransfer.stages.commands.seasons.layout import Season, SeasonOptions
from epitransfer.stages.engine.run_folder import RunFolder
from tests.support.files import driver_bags as bags
from tests.support.flights import epitransfer, tree
from tests.support.season_cards import (
    STAGES,
    kill_during_a_call,
    list_control_rows,
    list_held,
    map_season,
    on_linux,
    read_rows,
    write_flight,
)

pytestmark = pytest.mark.slow
WORKFLOW = STAGES + '[export]\nfiles = [{ to = "points.parquet" }]\n'


def succeed(folder, *more):
    done = map_season(folder, *more)
    assert done.returncode == 0, done.stderr
    return " ".join(done.stderr.split())


class Pilot:
    """Flies a strip of six photos in two halves. Each flight is of another month."""

    def __init__(self, cards, photos, rng):
        self.cards, self.photos, self.rng = cards, photos, rng
        self.months = count(1)
        self.month_of_card = {}

    def fly(self, card):
        month = self.month_of_card[card] = next(self.months)
        write_flight(self.cards / card / f"{month}MEDIA", self.photos, month=month, count=3)

    def reuse_folder(self, card):
        shutil.rmtree(self.cards / card)
        self.fly(card)

    def leave_unformatted(self, card):
        self.fly(card)

    def finish_next_day(self, card):
        month = self.month_of_card[card]
        write_flight(self.cards / card / f"{month}MEDIA", self.photos, month=month, day=2, count=3, first=3)

    def empty_folder_first(self, card):
        """The season is called before the next flight is copied."""
        shutil.rmtree(self.cards / card)
        (self.cards / card).mkdir()
        map_season(self.cards.parent)
        self.fly(card)


def read_deliveries(season):
    """By the month of each flight: its id, the photos of its points, and the bytes of its file."""
    found = {}
    for file in season.glob("deliveries/*/points.parquet"):
        points = pd.read_parquet(file)
        (month,) = {*points.time.dt.month}
        assert month not in found
        found[month] = points.flight_id[0], {*points.frame_id}, file.read_bytes()
    return found


@on_linux
@pytest.mark.parametrize("seed", range(3))
def test_every_flight_keeps_its_files_or_those_of_its_completed_self(small_flight, tmp_path, seed):
    rng = random.Random(seed)  # noqa: S311 - no secret
    season = tmp_path / "season"
    pilot = Pilot(season / "cards", small_flight / "photos", rng)
    cards = ["sd1", "sd2"]
    for card in cards:
        pilot.fly(card)
    (season / "season.toml").write_text(WORKFLOW)
    succeed(season)
    delivered = read_deliveries(season)

    steps = [pilot.reuse_folder, pilot.leave_unformatted, pilot.empty_folder_first, *[pilot.finish_next_day] * 2]
    for number, step in enumerate(rng.sample(steps, len(steps)), 1):
        step(rng.choice(cards))
        if number < len(steps) and rng.random() < 0.25:
            continue
        if rng.random() < 0.3:
            kill_during_a_call(season, rng.choice(["command", "flight"]), rng)
        succeed(season)
        before, delivered = delivered, read_deliveries(season)
        for month, (_, photos, content) in before.items():
            _, photos_now, content_now = delivered[month]
            assert content_now == content or photos_now > photos
        ids = sorted(flight_id for flight_id, *_ in delivered.values())
        assert sorted(row["flight_id"] for row in list_held(season)) == ids
        rows = read_rows(season)
        assert sorted(row["flight_id"] for row in rows.values()) == ids
        assert "card is gone" not in {row["deliverables"] for row in rows.values()}
        assert all((season / "runs" / name / "points").is_dir() for name in rows)

    fresh = tmp_path / "fresh"
    shutil.copytree(season / "cards", fresh / "cards")
    shutil.copy(season / "season.toml", fresh)
    succeed(fresh)
    for card in cards:
        assert read_rows(season)[card] == read_rows(fresh)[card]
        assert tree(season / "deliveries" / card) == tree(fresh / "deliveries" / card)


@pytest.fixture
def may(small_flight, tmp_path):
    """A season whose one card has been delivered, with the control points of the season."""
    write_flight(tmp_path / "cards/sd", small_flight / "photos", month=5, count=6)
    (tmp_path / "list.txt").write_text("\n".join(["EPSG:32617+5773", *list_control_rows(small_flight, "sd/"), ""]))
    (tmp_path / "season.toml").write_text(WORKFLOW.replace("[refine]", '[refine]\ncontrol_points = "list.txt"'))
    succeed(tmp_path)
    assert has_control(tmp_path / "runs/sd")
    return read_rows(tmp_path)["sd"]["flight_id"]


def has_control(run):
    return bool(RunFolder(run).facts.refine.control_points)


def test_an_earlier_flight_keeps_its_marks_and_can_still_be_exported(may, small_flight, tmp_path):
    write_flight(tmp_path / "cards/sd", small_flight / "photos", month=6, count=6)
    assert f"the earlier flight {may} has such a photo too" in succeed(tmp_path)
    assert (has_control(tmp_path / "runs" / may), has_control(tmp_path / "runs/sd")) == (True, False)
    assert read_rows(tmp_path)[may]["deliverables"] == "card has a later flight"
    assert epitransfer("export", tmp_path / "runs" / may, "--to", tmp_path / "may.parquet").returncode == 0
    assert (tmp_path / "may.parquet").read_bytes() == (tmp_path / "deliveries" / may / "points.parquet").read_bytes()

    # As the warning says.
    shutil.copy(tmp_path / "list.txt", tmp_path / "cards/sd/gcp_list.txt")
    succeed(tmp_path)
    assert has_control(tmp_path / "runs/sd")


def test_a_kill_between_the_moves_and_a_successor_that_fails_cost_nothing(may, small_flight, tmp_path):
    before = tree(tmp_path / "deliveries/sd")
    write_flight(tmp_path / "cards/sd", small_flight / "photos", month=6, count=6)

    def move_only_deliveries(source, target):
        if source.parent.name == "runs":
            raise KeyboardInterrupt
        source.rename(target)

    with suppress(KeyboardInterrupt), mock.patch.object(earlier_flight, "move", move_only_deliveries):
        earlier_flight.set_flight_aside(Season(tmp_path, SeasonOptions()), "sd")
    assert map_season(tmp_path, "--set", "accept.within_m=1e-4").returncode == 8
    assert tree(tmp_path / "deliveries" / may) == before
    rows = read_rows(tmp_path)
    assert (rows[may]["dataset"], rows["sd"]["dataset"]) == ("dataset", "")
    assert (tmp_path / "runs" / may / "points").is_dir()


def test_a_given_id_does_not_pass_to_the_next_flight(small_flight, tmp_path):
    (tmp_path / "season.toml").write_text(WORKFLOW)
    write_flight(tmp_path / "cards/sd", small_flight / "photos", month=5, count=3)
    (tmp_path / "cards/sd.toml").write_text('[ingest]\nflight_id = "pit/north"')
    succeed(tmp_path)
    held = list_held(tmp_path)
    write_flight(tmp_path / "cards/sd", small_flight / "photos", month=6, count=3)
    assert map_season(tmp_path).returncode == 8
    assert list_held(tmp_path) == held
    assert "give this flight its own" in read_rows(tmp_path)["sd"]["problem"]
    (tmp_path / "cards/sd.toml").unlink()
    succeed(tmp_path)
    assert sorted(read_deliveries(tmp_path)) == [5, 6]
    assert len(list_held(tmp_path)) == 2


def record_bag(file, begin_s):
    """A camera flies past a painted wall."""
    lens = Camera("pinhole", 320, 240, 280.0, 280.0, 159.5, 119.5)
    paint = cv2.resize(np.random.default_rng(0).uniform(0, 255, (60, 150)).astype(np.uint8), (600, 240))
    rows = [bags.camera_info("/camera_info", "camera", lens)]
    for step in range(4):
        pose = bags.pose(bags.rigid((0.0, -0.4 * step, 1.0)) @ bags.LINK_FROM_OPTICAL)
        rows.append(bags.row(begin_s + step, "/camera/pose", "geometry_msgs/PoseStamped", "world", pose=pose))
        rows.append(bags.image(begin_s + step, "/image_raw", "camera", paint[:, 28 * step :][:, :320].copy()))
    file.unlink(missing_ok=True)
    bags.write_bag(file, rows)


def test_a_bag_behind_a_url_moves_aside_only_for_another_one(tmp_path):
    bag = tmp_path / "last.mcap"
    season = Season(tmp_path, SeasonOptions())
    record_bag(bag, 0.0)
    done = epitransfer("ingest", season.runs / "robot", "--bags", bag.as_uri(), "--jobs", 1)
    assert done.returncode == 0, done.stderr

    def holds_other_flight():
        # As if it had been mapped.
        with mock.patch.object(RunFolder, "stage_record", lambda run, _: run.manifest["stages"]["ingest"]):
            return earlier_flight.holds_other_flight(season, "robot", IngestConfig(bags=bag.as_uri()))

    os.utime(bag, (0, 0))
    assert not holds_other_flight()
    record_bag(bag, 100.0)
    assert holds_other_flight()
