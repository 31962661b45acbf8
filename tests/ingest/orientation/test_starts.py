"""The contest of starts, on models that are nothing but their scores."""

from dataclasses import replace
from itertools import product
from types import SimpleNamespace

import pytest

from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.orientation import starts
from epitransfer.pipeline.ingest.orientation.options import ALL_RULES
from epitransfer.pipeline.ingest.orientation.reconstruction import Reconstruction
from epitransfer.pipeline.ingest.orientation.view_graph import ViewGraph
from epitransfer.pipeline.refine.flight.focal_length import FreeFocal
from tests.support.scenes.survey_orientation import LENS, LENS_SIGMAS, orientation_of, true_poses

FREE, LOGGED, TRIAL = range(3)
LEADS = (-3.0, -0.6, 0.0, 0.6, 3.0)


@pytest.fixture
def hold_contest(monkeypatch):
    """The winner of the free model, that at the logged positions, and one with another lens; and its fx."""

    def hold(scores, focal_sigma=LENS_SIGMAS.focal):
        flight = orientation_of(true_poses()).flight
        names = list(flight.logged_poses)
        sigmas = dict.fromkeys(names, replace(LENS_SIGMAS, focal=focal_sigma))
        log = replace(flight, lens_sigmas=sigmas, images={name: ImageFile(name, name) for name in names})
        graph = ViewGraph.of(Work(), log)
        matches = [round((50.0 + score) * ALL_RULES.full_vote_matches) for score in scores]
        links = [[SimpleNamespace(n_matches=count, number=number)] for number, count in enumerate(matches)]
        models = (Reconstruction(log, {}, some, {}, {0: FreeFocal(LENS.fx, 0.01)}) for some in links)

        def fit_to_positions(graph, _, cameras):
            photos = [replace(photo, camera=camera) for photo, camera in zip(graph.photos, cameras, strict=True)]
            model = next(models, None)
            return model and starts._Start(model, replace(graph, photos=photos))

        monkeypatch.setattr(starts, "start_reconstruction", lambda *_: next(models))
        monkeypatch.setattr(starts, "_fit_to_positions", fit_to_positions)
        monkeypatch.setattr(starts, "_is_plain", lambda *_: False)
        monkeypatch.setattr(starts, "_is_ambiguous", lambda *_: True)
        return starts.choose_start(graph, log).links[0].number, graph.photos[0].camera.fx

    return hold


@pytest.mark.parametrize(("logged", "trial"), [*product(LEADS, LEADS)])
def test_the_stated_lens_and_the_logged_positions_win_a_tie(hold_contest, logged, trial):
    scores = (0.0, logged, trial)
    plain = LOGGED if logged > -1.0 else FREE
    winner, focal_px = hold_contest(scores)
    assert winner == (TRIAL if trial > scores[plain] + 1.0 else plain)
    assert (focal_px != LENS.fx) == (winner == TRIAL)


@pytest.mark.parametrize(
    ("scores", "winner"), [((0.0, -3.0, -0.6), TRIAL), ((0.0, 0.0, 0.6), LOGGED), ((0.0, -3.0, -3.0), FREE)]
)
def test_without_a_stated_lens_only_the_positions_win_a_tie(hold_contest, scores, winner):
    assert hold_contest(scores, focal_sigma=0.5)[0] == winner
