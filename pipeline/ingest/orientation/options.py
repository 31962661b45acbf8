"""The rules of the orientation. They are no settings for users; `make bench-rules` shows what each earns."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from epitransfer.pipeline.core.rules import rule


@dataclass(frozen=True, slots=True)
class OrientationOptions:
    """The limits by which the orientation drops links and photos, overrules the log, or refuses a flight."""

    # Removes a sensor's pattern, and masks a leg or a text, since they match themselves in every photo.
    fixed_content: bool = rule(True, off=False)
    # Finds a new pattern for each stretch of a flight, since a thermal camera calibrates itself.
    pattern_stretches: bool = rule(True, off=False)
    # With this many matches among the strongest features, the others are not compared. That saves time.
    plenty_matches: float = rule(55, off=inf)
    # With fewer matches among them, a pair with positions is given up, unless it is successive. That saves time.
    hopeless_matches: int = rule(18, off=0)
    # A match must share this many of its six neighbours in both photos. Chance matches may fit a pose, but not this.
    shared_neighbours: int = rule(3, off=0)
    # A match is false if it is this many times as far as the plane of a flat scene: it is one module or row off.
    behind_plane: float = rule(2.0, off=inf)
    # Of two poses that fit a pair about equally, the one near the log wins, since two poses explain flat ground.
    plausible_pose: bool = rule(True, off=False)
    # Two poses explain flat ground. The second is kept if its mean cost is at most this much higher.
    twin_cost: float = rule(0.4, off=-inf)
    # The angles between the logged baselines decide between these two poses.
    twins_by_positions: bool = rule(True, off=False)
    # A replaced position, a zoom or a refusal of the log must beat the model with a right log and one lens.
    plain_model: bool = rule(True, off=False)
    # Photos and parts that the model leaves over get larger features, and one photo warped to the other.
    second_pass: bool = rule(True, off=False)
    # That pass ends after this many rounds in a row that find no overlap. The best pairs come first, so it saves time.
    idle_rounds: float = rule(3, off=inf)
    # A photo that is left over gets its pose by resection if this many points of the model agree with it.
    resection_points: float = rule(15, off=inf)
    # Photos that overlap under their poses are matched near the predicted places, unless a few pairs join them.
    predicted_pairs: bool = rule(True, off=False)
    # If this many of them with the largest overlap give no link, only those between parts follow. That saves time.
    probed_pairs: float = rule(10, off=inf)
    # Unless points or a position confirm it, a single weak pair joins a photo or a part only if it turns by less than
    # 45 deg, and its matches spread over this share of both images. Matches on one small object fit many poses.
    least_joint_cover: float = rule(0.025, off=-inf)
    # If many pairs contradict the log, the photos are matched again near the places that it predicts.
    repeated_scenes: bool = rule(True, off=False)
    # A pair is dropped if third photos see a smaller share of its points where it puts them.
    least_agreeing_share: float = rule(0.3, off=0.0)
    # The log is the start of the later stages if its rays miss each other by less, deg. That saves time.
    confirming_miss_deg: float = rule(0.6, off=0.0)
    # Photos are tried with those that look alike, in up to this many rounds, unless all have positions that fit.
    similar_rounds: int = rule(4, off=0)
    # A pair with fewer matches has less weight, by their square. Equal modules or rows of crops give many such pairs.
    full_vote_matches: float = rule(100, off=1)
    # A pair with less than this share of the weight of others at its photos is not trusted against them.
    weak_share: float = rule(0.1, off=0.0)
    # Positions only place the model if their noise exceeds this share of the scene's distance; they would bend it.
    loose_share: float = rule(0.06, off=inf)
    # A pair that misses the coarse poses by more sigmas is false.
    false_link_sigmas: float = rule(8.0, off=inf)
    # A pair is dropped if its rays miss each other by more under the initial poses, in pixels of a 640 px image.
    link_error_px: float = rule(2.0, off=inf)
    # The log is of another flight if more than this share of the pairs contradict it, and photos end far from it.
    other_flight_share: float = rule(0.15, off=inf)
    # Positions do not place a model if they leave a larger sigma of its scale, as a share.
    largest_scale_sigma: float = rule(0.33, off=inf)
    # Where positions and log leave the tilt open, the vanishing point of vertical edges levels the model.
    vertical_edges: bool = rule(True, off=False)
    # A logged angle is replaced if it is off by more than this, deg, and by four sigmas.
    wrong_angle_deg: float = rule(10.0, off=inf)
    # A logged position is replaced if it is off by more than this share of the scene's distance, and by far more than
    # the others.
    wrong_position_share: float = rule(0.15, off=inf)
    # Photos without tags get another camera where their focal length changes by this factor.
    zoom_factor: float = rule(1.15, off=inf)
    # The lens model changes if k1 is beyond this, towards the other model. Fisheye and pinhole differ by 1 / 3.
    other_model_k1: float = rule(0.17, off=inf)
    # A video is refused if a larger share of its steps contradicts its subtitles.
    wrong_video_share: float = rule(0.25, off=inf)
    # With a larger share of such steps, a video gets a warning, and a timing from its images is not trusted.
    doubtful_video_share: float = rule(0.1, off=inf)
    # A trimmed video is refused if another start fits nearly as well, as along a straight line.
    rival_timings: bool = rule(True, off=False)
    # A trimmed video is refused if it fits better at another speed. Speeds are tried up to this many doublings.
    video_speed_doublings: int = rule(2, off=0)
    # A doubtful lens is first tried on this many successive photos. That saves time.
    pilot_photos: int = rule(8, off=0)

    def suggests_other_flight(self, contradicting: float) -> bool:
        """Whether this share of the pairs contradicts the logged positions too often for single wrong ones."""
        return contradicting > self.other_flight_share


ALL_RULES = OrientationOptions()
