"""Any combination of sources, against the true cameras."""

import pickle
from dataclasses import replace
from functools import cache
from itertools import pairwise

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.ingest.georeferencing import event_matches
from epitransfer.pipeline.ingest.georeferencing.exposure_alignment import align_photos_to_events
from epitransfer.pipeline.ingest.georeferencing.offer_checks import tabulate_offers
from epitransfer.pipeline.ingest.georeferencing.photo_poses import georeference
from tests.support.scenes.pose_sources import FILES, TAGS, PoseSources


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    return PoseSources(tmp_path_factory.mktemp("sources"), 0, has_rtk_log=False)


@pytest.fixture(autouse=True)
def _align_once(monkeypatch):
    """This pure function takes nearly all the time, and most combinations give it the same times."""
    align = cache(lambda packed: align_photos_to_events(*pickle.loads(packed)))  # noqa: S301 - our own
    monkeypatch.setattr(event_matches, "align_photos_to_events", lambda *arguments: align(pickle.dumps(arguments)))


def size_m(values):
    return np.sqrt(np.mean(np.sum(np.nan_to_num(values, nan=1e3) ** 2, axis=1)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1, 3))
def test_drawn_combinations(tmp_path, seed):
    """Each seed has 255 different ones. A draw adds one file after the other."""
    sources = PoseSources(tmp_path, seed, has_rtk_log=seed % 2 == 0)
    rng, seen = np.random.default_rng(seed), set()
    while len(seen) < 255:
        tags, files = str(rng.choice(TAGS)), rng.permutation(FILES)[: rng.integers(2, 6)].tolist()
        options = {"has_arm": rng.random() < 0.6, "is_renamed": rng.random() < 0.2}
        steps = []
        for some in (files[:count] for count in range(len(files) + 1)):
            try:
                off_m, sigmas_m, warnings = sources.ingest(tags, some, **options)
            except MissingInformationError:
                # Nothing ties the camera's clock to a mere track.
                assert (tags, "track.pos" in some) == ("none", True)
                continue
            case = tags, some, options, warnings
            seen.add((tags, frozenset(some), *options.values()))
            assert not np.any(np.abs(off_m) > 3.0 * sigmas_m), case
            assert warnings or not np.isnan(off_m).any(), case
            assert not any("disagree with" in text for text in warnings), case
            steps.append((off_m, sigmas_m, case))
        for (before_m, before_sigmas_m, _), (after_m, _, case) in pairwise(steps):
            if any("programs for DJI write events at the camera" in text for text in case[-1]):
                # Flown events beside a .MRK are of the camera, and ours of the antenna. Only the user can tell.
                continue
            # Another source of the same accuracy has other errors, of up to one and a half sigmas.
            assert size_m(after_m) <= max(size_m(before_m), 1.5 * size_m(before_sigmas_m)) + 0.05, case
        off_m, sigmas_m, (_, some, _, warnings) = steps[-1]
        np.testing.assert_equal(sources.ingest(tags, some[::-1], **options), (off_m, sigmas_m, warnings))


@pytest.mark.costly
@pytest.mark.parametrize(
    ("tags", "files", "has_arm"),
    [
        ("none", ["a_events.pos", "a.BIN"], True),
        ("none", ["track.pos", "a.BIN"], True),
        ("plain", ["track.pos", "a.MRK"], False),
        ("ppk", ["a.BIN"], False),
        ("rtk", ["rough.csv"], False),
        ("none", ["list.csv", "a.BIN"], True),
    ],
)
def test_the_accurate_source_reaches_the_camera(sources, tags, files, has_arm):
    assert np.abs(sources.ingest(tags, files, has_arm=has_arm)[0]).max() < 0.05


def test_an_unknown_lever_arm_is_a_sigma_and_a_warning(sources):
    off_m, sigmas_m, (warning,) = sources.ingest("none", ["a_events.pos"], has_arm=False)
    assert 1.0 < np.median(off_m[:, 2] / sigmas_m[:, 2]) < 2.0
    assert "from the antenna to the camera in ingest.mount.lever_arm_m" in warning


@pytest.mark.parametrize(("positions_of", "up_m"), [("auto", 0.3), ("camera", 0.3), ("antenna", 0.0)])
def test_the_user_says_whose_events_a_dji_flight_has(sources, positions_of, up_m):
    off_m, _, warnings = sources.ingest("plain", ["a_events.pos", "a.MRK"], has_arm=False, positions_of=positions_of)
    assert off_m[:, 2].mean() == pytest.approx(up_m, abs=0.04)
    assert ["ingest.positions_of" in text for text in warnings] == [True] * (positions_of == "auto")


@pytest.mark.parametrize(
    ("column", "added", "words"),
    [
        ("ellipsoidal_m", 2.0, "2 m vertically. The likely cause is another datum"),
        ("ellipsoidal_m", 0.3, "cause is a lever arm"),
        ("ellipsoidal_m", np.eye(8)[3], "1 photo, such as DJI_0004"),
        ("sigma_horizontal_m", np.eye(8)[3], "7 from list.csv, 1 from the tags. DJI_0004"),
    ],
)
def test_offers_check_each_other(sources, column, added, words):
    streams = sources.streams["list.csv", False]
    changed = replace(streams.positions, **{column: getattr(streams.positions, column) + added})
    (note,) = georeference(sources.photos["rtk"], [replace(streams, positions=changed)], {}).notes
    assert words in note


def test_a_lost_fix_is_named(sources):
    streams = sources.streams["list.csv", False]
    floating = replace(streams.positions, sigma_horizontal_m=np.repeat([0.02, 0.25], [3, 5]))
    (note,) = georeference(sources.photos["none"], [replace(streams, positions=floating)], {}).notes
    assert "RTK fix was lost for 5 of 8 photos, such as DJI_0004" in note


def test_the_table_of_offers(sources):
    placed = georeference(sources.photos["ppk"], [sources.streams["a.BIN", True]], {})
    *_, log, tags = (" ".join(line.split()) for line in tabulate_offers(placed.choices))
    assert log.startswith("a.BIN 8 of 8 0 of 8 8 of 8 body")
    assert tags == "the tags 0 of 8 8 of 8 - camera 2 cm 3 cm"
