"""Split bags, the choice among topics, and what a bag or the user states about it."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.ingest.inspection import advise, describe
from epitransfer.pipeline.ingest.settings import IngestConfig
from epitransfer.stages.ingest import run
from tests.support.files import bag_files as bags
from tests.support.files.bag_files import BEGAN_NS, NS, Row
from tests.support.files.video_files import HEIGHT, WIDTH, painted
from tests.support.ingesting import Recorder

# Optical axes, w first: straight down, and forward.
DOWN, FORWARD = (0.0, 0.5**0.5, -(0.5**0.5), 0.0), (0.5, -0.5, 0.5, -0.5)
# The antenna is at 512.125 m, half a metre above the camera.
CAMERA_M = 511.625


@pytest.fixture(autouse=True)
def without_links(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each image only shows its number."""
    monkeypatch.setattr("epitransfer.pipeline.ingest.orientation.view_graph.ViewGraph._try", lambda *_, **__: None)


def topic(name: str, message: Callable[[int, float], Any], step_s: float = 0.25, end_s: float = 9.0) -> list[Row]:
    stamps = ((BEGAN_NS + round(t * NS), t) for t in np.arange(0.0, end_s, step_s).tolist())
    return [(name, at_ns, message(at_ns, t)) for at_ns, t in stamps]


def camera(name: str = "color", aim: Sequence[float] = DOWN, encoding: str = "mono8") -> list[Row]:
    """Images; their calibration and their transform come only once."""
    lens = np.array([110.0, 0, 63, 0, 110, 32, 0, 0, 1])
    return [
        ("/tf_static", BEGAN_NS, bags.tree(bags.edge(BEGAN_NS, "base_link", name, (0, 0, -0.5), aim))),
        (
            f"/cam/{name}/camera_info",
            BEGAN_NS,
            bags.camera_info(BEGAN_NS, frame=name, width=WIDTH, height=HEIGHT, k=lens),
        ),
        *topic(f"/cam/{name}/image_raw", lambda at, t: bags.image(at, painted(int(t)), encoding, name), 1.0),
    ]


def fixes(
    name: str = "/fix", north_deg: float = 0.0, speed: float = 4e-5, variance: float = 0.04, **more: Any
) -> list[Row]:
    covariance = variance * np.eye(3).ravel()
    return topic(
        name, lambda at, t: replace(bags.fix(at, 45.0 + north_deg + speed * t), position_covariance=covariance), **more
    )


def attitudes(
    name: str = "/imu", yaw_rad: float = 0.0, rate: float = 0.01, variance: float = 0.0, **more: Any
) -> list[Row]:
    def imu(at_ns: int, time_s: float) -> Any:
        half = 0.5 * (yaw_rad + rate * time_s)
        return bags.imu(at_ns, (np.cos(half), 0.0, 0.0, np.sin(half)), variance)

    return topic(name, imu, **more)


def write(path: Path, rows: Sequence[Row], first_s: float = 0.0, last_s: float = 99.0) -> str:
    some = sorted((row for row in rows if first_s <= (row[1] - BEGAN_NS) / NS < last_s), key=lambda row: row[1])
    return str(bags.write_mcap(path, some) if path.suffix else bags.write_folder(path, some))


def ingest(files: str | list[str], **keys: Any) -> Recorder:
    context = Recorder()
    run(IngestConfig(bags=files, **keys), context)  # type: ignore[arg-type]
    return context


def check_cameras(found: Recorder, seconds: Sequence[int] = range(9)) -> None:
    rows = found.rows("frames")
    assert [row["latitude_deg"] for row in rows] == pytest.approx([45.0 + 4e-5 * t for t in seconds], abs=1e-8)
    assert [row["yaw_deg"] for row in rows] == pytest.approx([90.0 - np.degrees(0.01 * t) for t in seconds], abs=0.01)
    assert [row["height_m"] for row in rows] == pytest.approx([CAMERA_M] * len(rows), abs=1e-3)
    assert [row["fx"] for row in found.rows("cameras")] == [110.0]


def warning(found: Recorder, words: str) -> str:
    return next((text for text in found.warnings if words in text), "")


FLIGHT = [*camera(), *fixes(), *attitudes()]


@pytest.mark.parametrize("suffix", [".mcap", pytest.param("", marks=pytest.mark.slow)])
def test_split_bags_are_one_recording(tmp_path: Path, suffix: str) -> None:
    """The names sort in another order than the times, and the last part has no images."""
    cuts = {8: (0.0, 3.0), 9: (3.0, 5.1), 10: (5.1, 8.1), 11: (8.1, 9.0)}
    files = [write(tmp_path / f"flight_{k}{suffix}", FLIGHT, *cut) for k, cut in cuts.items()]
    found = ingest(files)
    check_cameras(found)
    assert not warning(found, "flight_")
    advice = advise([item for file in files for item in describe(file)])[-1]
    assert (advice[:5], advice.count("--bags")) == ("ready", 4)


def test_sensors_in_bags_of_their_own(tmp_path: Path) -> None:
    check_cameras(
        ingest([write(tmp_path / "a.mcap", FLIGHT[1:11]), write(tmp_path / "b.mcap", [FLIGHT[0], *FLIGHT[11:]])])
    )


def test_missing_parts_are_reported(tmp_path: Path) -> None:
    first, last = write(tmp_path / "a_0.mcap", FLIGHT, 0.0, 1.3), write(tmp_path / "a_2.mcap", FLIGHT, 7.0)
    found = ingest([first, last])
    check_cameras(found, [0, 1, 7, 8])
    assert warning(found, "6 s are missing before a_2.mcap")
    assert warning(ingest(last), "add its first file")


def test_two_vehicles_at_one_time_stay_apart(tmp_path: Path) -> None:
    other = [*camera(), *fixes(north_deg=0.001), *attitudes()]
    rows = ingest([write(tmp_path / "a.mcap", FLIGHT), write(tmp_path / "b.mcap", other)]).rows("frames")
    assert [row["latitude_deg"] > 45.0009 for row in rows] == [False] * 9 + [True] * 9


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rival", "said"),
    [
        (camera("aligned", encoding="16UC1"), "/cam/aligned/image_raw (unsupported encoding)"),
        (camera("a_mask"), "(no photos)"),
        (camera("stereo"), "images are those of /cam/color/image_raw, not of /cam/stereo/image_raw;"),
        (fixes("/base", 0.001, speed=1e-9, variance=1e-4, step_s=0.1), "/base (stands still)"),
        (fixes("/coarse", 2e-5, variance=4.0, step_s=0.1), "positions are those of /fix, not of /coarse"),
        (fixes("/brief", 2e-5, variance=1e-4, step_s=0.05, end_s=3.0), "/brief (covers less time)"),
        (attitudes("/cam/imu", rate=0.0, step_s=0.1), "/cam/imu (never changes)"),
    ],
)
def test_the_choice_of_a_topic_is_named(tmp_path: Path, rival: list[Row], said: str) -> None:
    file = write(tmp_path / "a.mcap", [*FLIGHT, *rival])
    found = ingest(file)
    check_cameras(found)
    assert warning(found, said)
    assert any(said in line for line in advise(describe(file)))


@pytest.mark.costly
@pytest.mark.parametrize(
    ("rival", "setting", "right"),
    [
        (camera("ahead", FORWARD), "image_topic", "/cam/color/image_raw"),
        (fixes("/other", 0.0003), "pose_topic", "/fix"),
        (attitudes("/other", 1.0), "pose_topic", "/imu"),
        ([*fixes("/other/fix", 0.0003), *attitudes("/other/imu", 1.0)], "pose_topic", "/fix,/imu"),
    ],
)
def test_an_ambiguous_choice_names_both(tmp_path: Path, rival: list[Row], setting: str, right: str) -> None:
    file = write(tmp_path / "a.mcap", [*FLIGHT, *rival])
    with pytest.raises(MissingInformationError, match="E-BAG-26") as error:
        ingest(file)
    assert all(f"ingest.{setting}={name}" in error.value.hint for name in (right.partition(",")[0], rival[-1][0][:2]))
    assert error.value.found in advise(describe(file))[-1]
    check_cameras(ingest(file, **{setting: right}))


def odometry(at_ns: int, time_s: float) -> Any:
    covariance = np.diag([0.04, 0.04, 0.01, 0.0, 0.0, np.radians(2.0) ** 2]).ravel()
    stated = bags.ros(
        "geometry_msgs/PoseWithCovariance", pose=bags.pose(at_ns, 2.0 * time_s).pose, covariance=covariance
    )
    return bags.ros("geometry_msgs/PoseWithCovarianceStamped", header=bags.header(at_ns, "map"), pose=stated)


def test_local_poses_and_their_covariances(tmp_path: Path) -> None:
    rows = [*camera(), *topic("/odom", odometry), *topic("/setpoint", lambda at, t: bags.pose(at, 3.0 * t), 0.1)]
    found = ingest(write(tmp_path / "a.mcap", rows))
    assert [row["east_m"] for row in found.rows("frames")] == pytest.approx(2.0 * np.arange(9))
    assert "--set ingest.pose_sigma_m=0.2 --set ingest.pose_sigma_deg=2" in warning(found, "covariances of /odom")
    with pytest.raises(MissingInformationError, match="E-BAG-26"):
        ingest(write(tmp_path / "b.mcap", [*rows, *topic("/other", bags.pose)]))


def test_attitudes_come_from_measured_poses(tmp_path: Path) -> None:
    poses = topic("/pose", lambda at, t: bags.pose(at, t, (np.cos(0.005 * t), 0.0, 0.0, np.sin(0.005 * t))))
    found = ingest(write(tmp_path / "a.mcap", [*camera(), *fixes(), *poses, *topic("/setpoint", bags.pose, 0.1)]))
    check_cameras(found)
    assert warning(found, "/setpoint (no measurement)")


def test_a_stated_height_datum_overrules_the_definition_of_the_fix(tmp_path: Path) -> None:
    found = ingest(write(tmp_path / "a.mcap", FLIGHT), height_datum="egm96", geoid=48.0)
    assert found.rows("frames")[0]["height_m"] == pytest.approx(CAMERA_M + 48.0, abs=1e-3)
    assert "taken as egm96" in warning(found, "are ellipsoidal")
