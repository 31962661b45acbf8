"""The score of a log and an offset, on generated cards whose true times are known."""

from dataclasses import replace
from datetime import timedelta

import numpy as np
import pytest

from epitransfer.pipeline.core.errors import MissingInformationError
from epitransfer.pipeline.ingest.georeferencing.log_streams import select_streams
from epitransfer.pipeline.ingest.georeferencing.photo_motion import LoggedPath, Step, weigh_steps
from tests.support.scenes.logged_strip import BEGIN, DOWN
from tests.support.scenes.untidy_cards import Card
from tests.support.truth.card_outcomes import georeference_card, judge_card


def measure_time_errors_s(card):
    records = georeference_card(card).georeferenced.records
    return np.abs([(one.time - BEGIN).total_seconds() - card.truth[one.location].time_s for one in records])


def with_repeated_mission(card, later_s):
    """The first flight of a card, with only the log of another one over the next field."""
    photos = [one for one in card.photos if not card.truth[one.location].sortie[1]]
    return replace(
        card, photos=photos, logs=[card.flights[0].repeat(later_s, 60.0).record("next.BIN", has_events=True)]
    )


@pytest.mark.costly
def test_the_small_turns_tell_which_part_of_a_timed_strip_the_photos_are():
    card = Card.draw(3, "bare", ["triggers by timer"], "strip").add_mishap(3, "part of a flight")
    assert len(card.photos) < len(card.logs[0].exposures[0].time_ns) - 2
    assert measure_time_errors_s(card).max() < 0.01


@pytest.mark.slow
@pytest.mark.parametrize("events", [["clock restarts"], ["triggers by timer"]], ids=["unset clock", "same day"])
@pytest.mark.parametrize("shape", ["grid", "strip", "climb"])
def test_the_log_of_the_same_mission_elsewhere_is_refused_without_an_offset_to_paste(events, shape):
    with pytest.raises(MissingInformationError, match=r"next\.BIN (is probably|may be) of another flight") as error:
        georeference_card(with_repeated_mission(Card.draw(4, "bare", events, shape), 4321.0))
    assert "the small turns of the photos are not those in the log" in error.value.found
    assert "--set" not in error.value.hint


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_wrong_tags_drop_out(seed):
    outcome = judge_card(Card.draw(seed, "tagged", [], "strip").add_mishap(seed, "wrong tags"))
    assert (outcome.hints, outcome.right) == (0, outcome.exposures), outcome


@pytest.mark.slow
def test_the_small_turns_overrule_a_wrong_offset():
    found = georeference_card(replace(Card.draw(5, "bare", [], "strip"), clock_offset_s=12.3)).georeferenced
    assert "ingest.clock_offset_s=12.3 does not fit, and is not used" in " ".join(found.notes)


@pytest.mark.slow
def test_only_the_user_overrules_a_plausible_date():
    card = Card.draw(5, "bare", [], "strip")
    card.photos = [replace(one, time=one.time - timedelta(days=40)) for one in card.photos]
    outcome = judge_card(card)
    assert (outcome.hints, outcome.right) == (1, outcome.exposures), outcome


@pytest.mark.slow
def test_a_clock_that_is_set_in_flight_is_found_without_events():
    card = Card.draw(6, "bare", ["timer"], "grid")
    half = len(card.photos) // 2
    card.photos[half:] = [replace(one, time=one.time + timedelta(seconds=25)) for one in card.photos[half:]]
    assert measure_time_errors_s(card).max() < 0.5


@pytest.mark.parametrize(("sway_deg", "is_against"), [(0.2, False), (3.0, True)], ids=["on a gimbal", "other gusts"])
def test_only_a_camera_that_sways_on_its_own_speaks_against_a_log(sway_deg, is_against):
    card, rng = Card.draw(0, "bare", [], "strip"), np.random.default_rng(0)
    at_s = card.flights[0].exposure_s[None]
    steps = [Step(np.radians(rng.normal(0.0, sway_deg, 3)), np.array([0.0, 1.0, 0.0]), 0.3) for _ in at_s[0, 1:]]
    (sway,), _ = weigh_steps(LoggedPath(select_streams(card.logs[0], mount=DOWN)), steps, at_s[:, :-1], at_s[:, 1:])
    assert sway < -3.0 if is_against else sway == 0.0


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["grid", "strip"])
def test_the_attitudes_of_the_log_are_used_without_a_stated_mount(shape, capsys):
    card = Card.draw(1, "bare", ["no mount"], shape)
    outcome = judge_card(card)
    assert outcome.right == outcome.exposures > 0, outcome
    assert f"the camera is fixed to its vehicle at a pitch of {card.pitch_deg:.0f}°" in capsys.readouterr().err


@pytest.mark.slow
def test_a_camera_on_a_gimbal_does_not_get_the_attitudes_of_its_vehicle(monkeypatch, capsys):
    aim = Card._aim
    monkeypatch.setattr(Card, "_aim", lambda card, angles_rad: aim(card, angles_rad * (1.0, 0.0, 0.0)))
    outcome = judge_card(Card.draw(1, "bare", ["no mount"], "grid"))
    assert (outcome.hints, outcome.right) == (0, outcome.exposures), outcome
    assert "fixed to its vehicle" not in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [15107, 15186], ids=["two drones in one folder", "set back by an hour, with wrong tags"]
)
def test_no_photo_is_wrong_where_the_order_of_a_card_misleads(seed):
    outcome = judge_card(Card.draw(seed).add_mishap(seed))
    assert (outcome.refusal, outcome.wrong) == ("", 0), outcome


@pytest.mark.slow
@pytest.mark.parametrize("seed", [14171, 14299, 20110])
def test_two_flights_that_a_restarted_clock_joins_get_a_log_and_a_sortie_each(seed):
    card = Card.draw(seed).add_mishap(seed)
    assert "clock restarts" in card.events
    outcome = judge_card(card)
    assert (outcome.hints, outcome.blended, outcome.right) == (0, 0, outcome.exposures), outcome


@pytest.mark.slow
@pytest.mark.parametrize("seed", [16002, 20197])
def test_a_photo_at_the_edge_of_another_flights_log_waits_for_its_own(seed):
    outcome = judge_card(Card.draw(seed).add_mishap(seed))
    assert outcome.right == outcome.exposures > 0, outcome


@pytest.mark.slow
def test_with_an_unset_clock_and_a_steady_camera_only_the_user_knows_the_log(monkeypatch):
    monkeypatch.setattr("tests.support.scenes.untidy_cards._GUSTS", (np.zeros(6), 2.0))
    card = with_repeated_mission(Card.draw(4, "bare", ["clock restarts"], "grid"), 4321.0)
    with pytest.raises(MissingInformationError, match="the clock was never set") as error:
        georeference_card(card)
    assert "--set" not in error.value.hint
    truth = {one.location: card.truth[one.location] for one in card.photos}
    own = card.right_logs[:1]
    outcome = judge_card(replace(card, logs=own, right_logs=own, truth=truth))
    assert (outcome.hints, outcome.right) == (1, outcome.exposures), outcome


@pytest.mark.slow
def test_no_hint_leads_to_an_offset_against_which_the_small_turns_speak():
    assert judge_card(Card.draw(17354).add_mishap(17354)).wrong == 0


@pytest.mark.slow
def test_a_counter_that_wraps_joins_no_flights_across_a_restarted_clock():
    """The card lacks its logs, so one hint asks for them."""
    outcome = judge_card(Card.draw(17207).add_mishap(17207))
    assert (outcome.hints, outcome.blended, outcome.right) == (1, 0, outcome.exposures), outcome
