"""The rules of the adjustment and of its error model. `make bench-rules` shows what each earns."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from epitransfer.pipeline.core.rules import rule
from epitransfer.pipeline.refine.flight.focal_length import DETERMINED_SHARE


@dataclass(frozen=True, slots=True)
class AdjustmentOptions:
    """No settings for users."""

    # Errors of the log that many photos share.

    # A gimbal reports what it believes. Sigma of the slow drift of its pitch and roll, deg.
    tilt_drift_deg: float = rule(0.4, off=0.0)
    # Sigma of a gimbal's lean towards one side of the site, whatever its heading, deg.
    horizon_deg: float = rule(0.5, off=0.0)
    # A camera whose noise exceeds `horizon_deg` has no gimbal. Its tilt and horizon drift by this share of that noise.
    tilt_per_noise: float = rule(0.5, off=0.0)
    # The compass drifts by as much as the logged yaw scatters about the initial poses.
    yaw_drift: bool = rule(True, off=False)
    # Sigma of the scale of barometric heights, as a share: air that is 3 K warmer makes them 1 % too low.
    barometer_scale: float = rule(0.03, off=0.0)
    # Only larger climbs, in both log and photos, show that scale, m. Smaller ones are mostly noise and drift.
    least_climb_m: float = rule(10.0, off=0.0)
    # The error of the positions walks from photo to photo. It fades within a minute, but in height over this time, s.
    height_holds_s: float = rule(360.0, off=60.0)
    # The steps of that walk have heavy tails, so that a jump bends nothing: degrees of freedom of Student's t.
    jump_degrees: float = rule(3.0, off=np.inf)
    # A walk or a delay of the clock counts only by what it explains beyond chance: this many squared sigmas.
    chance_squares: float = rule(4.0, off=0.0)
    # A tilt from the photos stays as the orientation gave it if its sigma is larger, deg: the positions leave it open.
    open_tilt_deg: float = rule(2.0, off=np.inf)
    # An angle of the boresight stays as given if the flight leaves more than this share of its sigma, as the roll about
    # one line does. It would only follow the wiggles of the positions. Its sigma stays in the stated errors.
    open_boresight_share: float = rule(0.95, off=np.inf)
    # Without measured positions, the initial ones keep the map in place. In plan, their sigma is so many times larger,
    # or the map would keep the scale drift of an uncalibrated lens. Their heights stay as firm, against doming.
    initial_plan_slack: float = rule(10.0, off=1.0)
    # That slack acts only if the scale would drift by so many sigmas. Elsewhere it lets weak photos go.
    scale_drift_sigmas: float = rule(2.0, off=-1.0)
    # Without a logged tilt, a camera that keeps its roll while it turns shows the vertical.
    level_images: bool = rule(True, off=False)
    # Sigma of a camera's turn while a rolling shutter reads it, as a share of the noise of its attitude.
    shutter_turn_share: float = rule(0.2, off=0.0)

    # The lens.

    # Sigma of each term of the distortion that the usual lens model lacks, in half diagonals: 0.2 px at 1600 x 1200.
    residual_distortion: float = rule(2e-4, off=0.0)
    # A focal length stays as given if the photos leave more than this share of its sigma.
    open_focal_share: float = rule(DETERMINED_SHARE, off=np.inf)
    # A lens parameter that moves by more prior sigmas was given wrong, and the priors of that lens widen.
    wrong_lens_sigmas: float = rule(4.0, off=np.inf)

    # Weights and outliers.

    # The noise of the log starts at this share of its median step from photo to photo, against the initial poses.
    first_noise_share: float = rule(0.5, off=0.0)
    # The age of a logged position differs from photo to photo. That noise moves a camera only along its path.
    # Unless the log states it, this many steps between photos must show it: their median is then accurate to a fifth.
    jitter_steps: float = rule(30.0, off=np.inf)
    # The residuals of the log give the sigmas of its noise and of its drifts. Real logs differ tenfold.
    log_noise: bool = rule(True, off=False)
    # That noise stays above this share of a consumer drone's, unless the log states less. The matches are better than
    # their weight, so its estimate would fall towards zero, and steps of the gimbal would pass for a shape of the map.
    least_noise_share: float = rule(1.0, off=0.0)
    # The weight of the matches is divided by at least this factor. Neighbouring matches share errors, and a feature
    # counts in the tracks of several photos.
    least_inflation: float = rule(20.0, off=1.0)
    # Errors that all photos share add up, so that factor is the number of photos, up to this one. The test for an open
    # focal length always uses it.
    most_inflation: float = rule(120.0, off=20.0)
    # A logged position or attitude that is off by more sigmas loses its weight.
    wrong_pose_sigmas: float = rule(5.0, off=np.inf)
    # A pair whose median residual has more sigmas is set aside.
    wrong_pair_sigmas: float = rule(6.0, off=np.inf)
    # A photo is left out if a larger share of its matches is set aside: the rest has only followed its wrong pose.
    lost_photo_share: float = rule(0.5, off=np.inf)

    # What the normal equations leave out of the stated errors.

    # A flight is too short to rule out a slow drift. The stated errors assume at least the usual walk and clock.
    usual_drift: bool = rule(True, off=False)
    # The difference to a map whose logged heights may drift by this distance counts as one sigma, m.
    other_height_drift_m: float = rule(3.0, off=0.0)
    # The difference to a map that blames the photos counts as one sigma: its matches have a tenth of their weight.
    other_match_weight: bool = rule(True, off=False)
    # Control points are tested in the map without them. Blunders are left out, and rough points get their own noise.
    control_check: bool = rule(True, off=False)
    # Each sortie has errors of its own: of its mount, its receiver and its zero of heights.
    sortie_errors: bool = rule(True, off=False)


DEFAULT_OPTIONS = AdjustmentOptions()
