"""Generated cards: each photo is right within three sigmas, or left out, or the run stops."""

from dataclasses import replace

import numpy as np
import pytest

from epitransfer.pipeline.ingest.georeferencing.copies import mark_copies
from epitransfer.pipeline.ingest.georeferencing.log_streams import Mount
from epitransfer.pipeline.ingest.georeferencing.stale_tags import drop_first_fix, drop_positions_without_fix
from tests.support.scenes.untidy_cards import Card
from tests.support.truth.card_outcomes import georeference_card, judge_card


@pytest.mark.parametrize(
    ("typed_s", "is_exact"), [(None, False), (6.0, False), (-9.0, False), (0.5, True), (2.5, False)]
)
def test_the_photos_refine_a_rough_offset_and_leave_a_measured_one_that_fits(typed_s, is_exact):
    card = Card.draw(0, "bare", ["timer"], "grid")
    true_s = np.mean(card.measure_offsets_s())
    stated_s = None if typed_s is None else round(true_s) + typed_s
    (clock,) = georeference_card(replace(card, clock_offset_s=stated_s)).georeferenced.clocks
    assert clock["offset_s"] == (pytest.approx(stated_s) if is_exact else pytest.approx(true_s, abs=0.6))


def test_doubted_tags_stay_unless_they_repeat():
    photos = Card.draw(0, "dji", ["no fix"], "grid").photos
    photos[1] = replace(photos[1], position=photos[0].position)
    assert [bool(one.position) for one in drop_positions_without_fix(photos)[:4]] == [False, False, True, True]


@pytest.mark.parametrize(("rows", "n_dropped"), [(range(4), 4), (range(2), 0), (range(5, 9), 0)])
def test_only_the_fix_with_which_a_camera_starts_is_old(rows, n_dropped):
    photos = Card.draw(0, "plain", [], "grid").photos
    held = [replace(one, position=photos[rows[0]].position) if k in rows else one for k, one in enumerate(photos)]
    assert sum(one.position is None for one in drop_first_fix(held)) == n_dropped


def test_a_mission_that_is_flown_again_is_no_copy(monkeypatch):
    monkeypatch.setattr("epitransfer.pipeline.ingest.georeferencing.copies._show_the_same", lambda *_: True)
    first = Card.draw(0, "dji", [], "grid").photos[0]
    again = replace(
        first,
        location=f"again/{first.location}",
        sha256=first.sha256[::-1],
        time=first.time.replace(day=8),
        position=replace(first.position, latitude_deg=first.position.latitude_deg + 2e-7),
    )
    assert not any(one.is_copy for one in mark_copies([first, again]))
    assert any(one.is_copy for one in mark_copies([first, replace(again, position=first.position)]))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_no_photo_is_wrong(seed):
    card = Card.draw(seed)
    outcome = judge_card(card)
    assert outcome.wrong == 0, outcome
    assert outcome.refusal or outcome.right > 0.75 * outcome.exposures


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "kind", "events", "shape", "n_hints"),
    [
        (1, "bare", ["timer", "second battery"], "grid", 0),
        (1, "bare", ["clock restarts"], "grid", 0),
        (1, "bare", ["timer"], "strip", 0),
        (1, "bare", ["timer", "rough offset"], "strip", 0),
        (1, "bare", ["second camera", "wrong zone"], "grid", 0),
        (1, "dji", ["other zero"], "strip", 0),
        (2, "dji", ["other zero"], "grid", 0),
        (1, "plain", ["other zero"], "grid", 0),
        (1, "plain", ["late tags"], "strip", 0),
        (1, "plain", ["late tags"], "grid", 0),
    ],
)
def test_every_photo_is_right_after_the_hints(seed, kind, events, shape, n_hints):
    outcome = judge_card(Card.draw(seed, kind, events, shape))
    assert (outcome.refusal, outcome.hints, outcome.right) == ("", n_hints, outcome.exposures), outcome


@pytest.mark.slow
def test_photos_whose_tags_contradict_the_log_at_their_time_are_placed_by_their_matches():
    """The clock of a second camera was set in flight, and the five photos before that get a wrong offset."""
    outcome = judge_card(Card.draw(5124))
    assert outcome.right == outcome.exposures, outcome


@pytest.mark.slow
@pytest.mark.parametrize("seed", [171, 649])
def test_a_climb_without_a_compass_states_that_it_may_face_anywhere(seed):
    card = Card.draw(seed)
    assert (card.kind, card.shape) == ("plain", "climb")
    outcome = judge_card(card)
    assert outcome.right == outcome.exposures > 0, outcome


@pytest.mark.slow
def test_the_way_from_one_old_fix_to_another_places_no_map():
    card = Card.draw(1, "plain", [], "strip")
    half = len(card.photos) // 2
    near = card.photos[half].position
    far = replace(near, longitude_deg=near.longitude_deg + 0.02)
    photos = [replace(photo, position=far if k < half else near) for k, photo in enumerate(card.photos)]
    assert judge_card(replace(card, photos=photos)).refusal.startswith("E-ORIENT-03")


@pytest.mark.slow
def test_photos_without_tags_share_the_unknown_age_of_the_few_that_place_them():
    card = Card.draw(7099)
    assert {"stale tags", "late tags"} <= set(card.events)
    outcome = judge_card(card)
    assert outcome.right == outcome.exposures > 0, outcome


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(5198, id="a model that few positions place states the error of its heading"),
        pytest.param(533, id="a second camera may start with an old fix too"),
        pytest.param(646, id="noisy tags near turns do not outweigh the others if the clock is right"),
        pytest.param(7089, id="a step between two strips is no tilt"),
        pytest.param(7184, id="two climbs that fit their logs are compared with each other"),
        pytest.param(367, id="one drone of two has only late tags for its clock"),
        pytest.param(10170, id="a step between two strips is no wrong mount"),
        pytest.param(11085, id="tags on a climb confirm no time zone"),
        pytest.param(10009, id="the drift of a clock in one flight says nothing of the next week"),
    ],
)
def test_every_photo_of_a_hard_card_is_right(seed):
    outcome = judge_card(Card.draw(seed))
    assert outcome.right == outcome.exposures > 0, outcome


@pytest.fixture
def calm(monkeypatch):
    """Without gusts, nothing tells two straight paths or two instants on one apart."""
    monkeypatch.setattr("tests.support.scenes.untidy_cards._GUSTS", (np.zeros(6), 2.0))


@pytest.mark.slow
@pytest.mark.usefixtures("calm")
def test_the_hints_lead_to_the_clock_of_a_calm_strip():
    outcome = judge_card(Card.draw(1, "bare", ["timer"], "strip"))
    assert (outcome.refusal, outcome.hints, outcome.right) == ("", 1, outcome.exposures), outcome


@pytest.mark.slow
@pytest.mark.usefixtures("calm")
def test_two_straight_climbs_at_one_time_do_not_take_each_others_log():
    card = Card.draw(10145)
    assert {"second drone", "timer"} <= set(card.events)
    assert "several logs fit equally well" in judge_card(card).refusal


@pytest.mark.slow
def test_tags_find_the_right_event_where_a_rough_offset_is_nearer_to_the_next():
    card = Card.draw(951)
    assert (card.kind, card.events[-1]) == ("tagged", "rough offset")
    assert judge_card(card).right == len(card.photos)


@pytest.mark.slow
def test_the_log_of_an_earlier_flight_with_the_same_timer_is_refused():
    card = Card.draw(1, "bare", ["triggers by timer", "log of an earlier flight"], "grid")
    outcome = judge_card(replace(card, logs=card.logs[-1:]))
    assert (outcome.hints, outcome.right) == (1, outcome.exposures)


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["strip", "climb"])
@pytest.mark.parametrize("off_deg", [-14.0, 9.0, 54.0])
def test_a_rough_pitch_rolls_no_line_of_photos(shape, off_deg):
    card = Card.draw(2, "bare", [], shape)
    outcome = judge_card(replace(card, mount=Mount((0.0, np.radians(card.pitch_deg + off_deg), 0.0))))
    assert outcome.right == outcome.exposures > 0, outcome
