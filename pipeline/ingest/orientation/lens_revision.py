"""Orients a flight, tests its lenses against the result, and orients it again with each lens that has changed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.ingest.georeferencing.logged_flight import LoggedFlight
from epitransfer.pipeline.ingest.orientation.hover import check_baseline
from epitransfer.pipeline.ingest.orientation.lens_changes import LensChange, apply_lens_changes
from epitransfer.pipeline.ingest.orientation.lens_checks import (
    KnownScale,
    check_lens_models,
    check_lenses,
    find_guessed_focal_lengths,
    find_turned_photos,
    is_fisheye_by_name,
)
from epitransfer.pipeline.ingest.orientation.log_checks import judge_log
from epitransfer.pipeline.ingest.orientation.log_support import LogSupport
from epitransfer.pipeline.ingest.orientation.model import Orientation, OrientedModel, orient_again, orient_photos
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions
from epitransfer.pipeline.ingest.orientation.pilot import orient_pilot
from epitransfer.pipeline.ingest.orientation.zoom import find_zooms

LENS_ROUNDS = 2
"""Of `revise_lenses`. The first may change the model of a lens, and the second then gives its focal length."""


@dataclass(frozen=True, slots=True)
class OrientedFlight:
    """A flight, and what its photos say."""

    log: LoggedFlight  # With the changed lenses
    oriented: OrientedModel
    lens_changes: Sequence[LensChange]

    @property
    def found(self) -> Orientation:
        """The poses, lenses and tie points."""
        return self.oriented.result

    @property
    def options(self) -> OrientationOptions:
        """The rules by which it was oriented."""
        return self.oriented.graph.options

    @property
    def log_support(self) -> LogSupport:
        """How far its log holds."""
        return LogSupport.of(self.found, self.options)


def reconstruct(work: Work, log: LoggedFlight, options: OrientationOptions) -> OrientedFlight:
    """Orients the usable frames. Photos that were turned or zoomed get cameras of their own."""
    changes, first_guess = _try_lenses(work, log, options)
    log = apply_lens_changes(log, changes)
    lenses = list(first_guess.to_flight().cameras.values())
    oriented = orient_photos(work, log.to_flight(), options, lenses)
    check_baseline(log.frames, oriented.result)
    model = OrientedFlight(log, oriented, changes)
    model = _adopt(model, find_turned_photos(model.log, judge_log(model.found, options)))
    return _adopt(model, find_zooms(work, model.log, model.found, options))


def revise_lenses(model: OrientedFlight, scale: KnownScale) -> OrientedFlight:
    """Replaces the lenses that are guessed or clearly wrong."""
    return _adopt(model, check_lenses(model.log, model.found, scale, model.options))


def _adopt(model: OrientedFlight, changes: Sequence[LensChange]) -> OrientedFlight:
    if not changes:
        return model
    log = apply_lens_changes(model.log, changes)
    oriented = orient_again(model.oriented, log.to_flight())
    check_baseline(log.frames, oriented.result)
    return OrientedFlight(log, oriented, [*model.lens_changes, *changes])


def _try_lenses(work: Work, log: LoggedFlight, options: OrientationOptions) -> tuple[list[LensChange], LoggedFlight]:
    """The lens models that a few photos show, and the flight with the lenses to start from.

    These have the focal lengths of those photos. The whole flight still decides on them.
    """
    if not any(lens.is_guess or is_fisheye_by_name(lens.camera) for lens in log.lenses.values()):
        return [], log
    pilot = orient_pilot(work, log.to_flight(), options)
    if pilot is None:
        return [], log
    changes = check_lens_models(log, pilot, options)
    if not changes:
        # Only the contest of starts would mend a wrong focal length, and that needs positions.
        return [], log if pilot.loose else apply_lens_changes(log, find_guessed_focal_lengths(log, pilot))
    # Under one lens, a zoom imitates a distortion.
    if find_zooms(work, log, pilot, options):
        return [], log
    return changes, apply_lens_changes(log, changes)
