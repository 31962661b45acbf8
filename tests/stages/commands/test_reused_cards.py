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
    on_linux,
    read_rows,
    write_flight,
)

pytestmark = pytest.mark.slow
WORKFLOW = STAGES + '[export]\nfiles = [{ to = "points.parquet" }]\n'


def call_season(folder, *more):
    return epitransfer("season", folder, "--no-sites", "--jobs", 2, *more)


def succeed(folder, *more):
    done = call_season(folder, *more)
    assert done.returncode == 0, done.stderr
    return " ".join(done.stderr.split())


class Pilot:
    """Flies a strip of six photos in two halves. Each flight is of another month.

    The photos of the card `url` lie outside the season, and a workflow names them by a URL.
    """

    def __init__(self, season, photos):
        self.season, self.photos = season, photos
        self.months = count(1)
        self.month_of_card = {}
        self.folders = {"sd": season / "cards/sd", "url": season.with_name("inbox")}
        for card in self.folders:
            self.fly(card)
        self.write_workflows(WORKFLOW)

    def write_workflows(self, text):
        (self.season / "season.toml").write_text(text)
        source = f'[ingest]\nphotos = "{self.folders["url"].as_uri()}"'
        (self.season / "cards/url.toml").write_text(text.replace("[ingest]", source))

    def fly(self, card):
        month = self.month_of_card[card] = next(self.months)
        write_flight(self.folders[card] / f"{month}MEDIA", self.photos, month=month, count=3)

    def reuse_folder(self, card):
        shutil.rmtree(self.folders[card])
        self.fly(card)

    def reuse_url(self, _):
        self.reuse_folder("url")

    def leave_unformatted(self, _):
        """A whole workflow would take the photos of both flights."""
        self.fly("sd")

    def finish_next_day(self, card):
        month = self.month_of_card[card]
        write_flight(self.folders[card] / f"{month}MEDIA", self.photos, month=month, day=2, count=3, first=3)

    def empty_folder_first(self, card):
        """The season is called before the next flight is copied."""
        shutil.rmtree(self.folders[card])
        self.folders[card].mkdir()
        call_season(self.season)
        self.fly(card)

    def edit_workflows(self, _):
        """They ask for another file, and for points of the same bytes."""
        self.write_workflows(WORKFLOW.replace("}]", '}, { to = "points.csv" }]'))


class Colleague:
    """Tidies up, and tries things on copies. None of this may touch a delivery of the season."""

    def __init__(self, season, photos, rng):
        self.season, self.photos, self.rng = season, photos, rng

    def clean(self):
        assert epitransfer("clean", self.season).returncode == 2
        assert epitransfer("clean", self.season, "--intermediate").returncode == 0

    def copy_run(self):
        run = self.rng.choice(sorted(self.season.glob("runs/[!.]*")))
        trial = shutil.copytree(run, self.rng.choice([self.season.parent, self.season, run.parent]) / "trial")
        if self.rng.random() < 0.7:
            # Without its card, a run refuses this.
            epitransfer("run", "--out", trial, "--set", "fuse.voxel_m=3", "--jobs", 1)
        assert epitransfer("clean", trial).returncode == 0

    def copy_season(self):
        copy = shutil.copytree(self.season, self.season.with_name("copy"))
        if self.rng.random() < 0.5:
            shutil.rmtree(copy / "deliveries")
        if self.rng.random() < 0.5:
            epitransfer("run", "--out", copy / "runs/sd", "--set", "fuse.voxel_m=3", "--jobs", 1)
        shutil.rmtree(copy / "cards/sd")
        write_flight(copy / "cards/sd", self.photos, month=12, count=3)
        succeed(copy)
        for run in copy.glob("runs/[!.]*"):
            assert epitransfer("clean", run).returncode == 0


def read_deliveries(season):
    """By the month of each flight: its id, the photos of its points, and the bytes of its file."""
    found = {}
    for file in season.glob("deliveries/*/points.parquet"):
        points = pd.read_parquet(file)
        (month,) = {*points.time.dt.month}
        assert month not in found
        found[month] = points.flight_id[0], {*points.frame_id}, file.read_bytes()
    return found


def read_results(season):
    return [tree(folder) for folder in sorted([season / "deliveries", *season.glob("dataset*")])]


@on_linux
@pytest.mark.parametrize("seed", range(3))
def test_every_flight_keeps_its_files_or_those_of_its_completed_self(small_flight, tmp_path, seed):
    rng = random.Random(seed)  # noqa: S311 - no secret
    season = tmp_path / "season"
    pilot = Pilot(season, small_flight / "photos")
    colleague = Colleague(season, small_flight / "photos", rng)
    succeed(season)
    delivered = read_deliveries(season)

    steps = [pilot.reuse_folder, pilot.reuse_url, pilot.leave_unformatted, pilot.empty_folder_first]
    steps += [pilot.finish_next_day, pilot.edit_workflows]
    visits = rng.sample([colleague.clean, colleague.copy_run, colleague.copy_season, None, None, None], len(steps))
    for step, visit in zip(rng.sample(steps, len(steps)), visits, strict=True):
        step(rng.choice([*pilot.folders]))
        assert epitransfer("status", season, "--check").returncode == 9
        if not visit and rng.random() < 0.4:
            continue
        if rng.random() < 0.15:
            kill_during_a_call(season, rng.choice(["command", "flight"]), rng)
        delivered = map_without_loss(season, delivered)
        if visit:
            results = read_results(season)
            visit()
            assert read_results(season) == results
        done = epitransfer("status", season, "--check")
        assert done.returncode == 0, done.stdout
    map_without_loss(season, delivered)

    fresh = tmp_path / "fresh"
    shutil.copytree(season / "cards", fresh / "cards")
    shutil.copy(season / "season.toml", fresh)
    succeed(fresh)
    for card in pilot.folders:
        assert read_rows(season)[card] == read_rows(fresh)[card]
        assert tree(season / "deliveries" / card) == tree(fresh / "deliveries" / card)


def map_without_loss(season, before):
    """Returns the deliveries."""
    succeed(season)
    delivered = read_deliveries(season)
    for month, (_, photos, content) in before.items():
        _, photos_now, content_now = delivered[month]
        assert content_now == content or photos_now > photos
    ids = sorted(flight_id for flight_id, *_ in delivered.values())
    assert sorted(row["flight_id"] for row in list_held(season)) == ids
    rows = read_rows(season)
    assert sorted(row["flight_id"] for row in rows.values()) == ids
    assert "card is gone" not in {row["deliverables"] for row in rows.values()}
    for name in rows:
        again = season.with_name("again.parquet")
        done = epitransfer("export", season / "runs" / name, "--to", again, "--overwrite", "--jobs", 1)
        assert done.returncode == 0, done.stderr
        assert again.read_bytes() == (season / "deliveries" / name / "points.parquet").read_bytes()
    return delivered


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
    assert call_season(tmp_path, "--set", "accept.within_m=1e-4").returncode == 8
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
    assert call_season(tmp_path).returncode == 8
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


@pytest.mark.parametrize("is_archived_first", [True, False])
def test_an_earlier_run_owns_no_equal_file_of_its_successor(small_flight, tmp_path, is_archived_first):
    (tmp_path / "season.toml").write_text(WORKFLOW.replace(".parquet", ".csv"))
    write_flight(tmp_path / "cards/sd", small_flight / "photos", month=5, count=3)
    succeed(tmp_path)
    may = read_rows(tmp_path)["sd"]["flight_id"]
    archive = tmp_path / "archive"
    if is_archived_first:
        (tmp_path / "deliveries/sd").rename(archive)
    write_flight(tmp_path / "cards/sd", small_flight / "photos", month=6, count=3)
    succeed(tmp_path)
    if not is_archived_first:
        (tmp_path / "deliveries" / may).rename(archive)
    before = tree(tmp_path / "deliveries/sd")
    assert before["points.prj"] == (archive / "points.prj").read_bytes()
    assert epitransfer("clean", tmp_path / "runs" / may).returncode == 0
    assert tree(tmp_path / "deliveries/sd") == before
