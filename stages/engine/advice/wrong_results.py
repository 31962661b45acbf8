"""The wrong results of earlier versions, and which of them concern a run.

The table of docs/wrong_results.md has those of the last two releases: `UPDATE_GOLDEN=1 pytest -k wrong_results`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from epitransfer.pipeline.core.stage_records import Records
from epitransfer.stages.engine.advice.run_traits import RunTraits

EXPORT = "export"
"""In place of a stage, for a file that an export or a command wrote from sound results."""


@dataclass(frozen=True, slots=True)
class Release:
    """A version, with those of its stages that tell it from the others."""

    name: str
    stages: Mapping[str, int]


# Several releases have the same number, so their commits name them. The oldest comes first.
RELEASES = {
    "054fd56": Release("0.1.0 (054fd56)", {"ingest": 2, "refine": 3, "fuse": 3}),
    "4958b4a": Release("0.1.0 (4958b4a)", {"ingest": 7, "refine": 11, "fuse": 9, "score": 8}),
    "4443c45": Release("0.1.0 (4443c45)", {"ingest": 11, "refine": 16, "fuse": 16, "score": 12}),
    "1a3fed4": Release("0.2.0 (1a3fed4)", {"ingest": 14, "refine": 18, "fuse": 18, "score": 13}),
    "a798512": Release("0.2.0 (a798512)", {"ingest": 18, "refine": 21, "fuse": 20, "score": 15}),
    "e237652": Release("0.2.0 (e237652)", {"ingest": 22, "refine": 25, "fuse": 22, "score": 16}),
    "0.3.0": Release("0.3.0", {"ingest": 25, "refine": 26, "fuse": 24, "score": 18}),
    "0.4.0": Release("0.4.0", {"ingest": 27, "refine": 29, "fuse": 25, "score": 19}),
    "0.5.0": Release("0.5.0", {"ingest": 28, "refine": 32, "fuse": 27, "score": 22}),
    "0.6.0": Release("0.6.0", {"ingest": 30, "refine": 34, "fuse": 29, "score": 23}),
    "0.7.0": Release("0.7.0", {"ingest": 31, "refine": 36, "fuse": 32, "score": 24}),
    "0.8.0": Release("0.8.0", {"ingest": 32, "refine": 38, "fuse": 33, "score": 25}),
    "0.9.0": Release("0.9.0", {"ingest": 38, "refine": 42, "fuse": 36, "score": 27}),
}


@dataclass(frozen=True, slots=True)
class WrongResult:
    """A row of the table."""

    maps: str  # those that it concerns
    wrong: str
    release: str  # the first one without it; a key of RELEASES
    stage: str  # whose results were wrong, or EXPORT
    can_concern: Callable[[RunTraits], bool] = lambda _: True  # False only if a run rules it out
    is_sure: bool = False  # whether `can_concern` is all that `maps` says

    @property
    def dating_stage(self) -> str:
        """The stage whose version dates a run. No file of a run is older than its points."""
        return "fuse" if self.stage == EXPORT else self.stage

    @property
    def stage_version(self) -> int:
        """The version of that stage in the release."""
        return RELEASES[self.release].stages[self.dating_stage]

    @property
    def fixed_in(self) -> str:
        """The release, and the version of the stage in it."""
        stage = EXPORT if self.stage == EXPORT else f"{self.stage} {self.stage_version}"
        return f"{RELEASES[self.release].name}, {stage}"

    def concerns(self, run: RunTraits) -> bool:
        """Whether an earlier version made a run, and nothing in it rules this row out."""
        record = run.records.get(self.dating_stage)
        return record is not None and record["version"] < self.stage_version and self.can_concern(run)


def find_release(records: Records) -> Release | None:
    """The release that made the oldest results of a run; None without results, or if they are older than any."""
    for release in reversed(RELEASES.values()):
        versions = [(records[name]["version"], one) for name, one in release.stages.items() if name in records]
        if versions and all(found >= released for found, released in versions):
            return release
    return None


WRONG_HEIGHTS = WrongResult(
    "in older national grids, such as EPSG:27700 or 2056",
    "**Heights were 31 to 53 m off.** Commands and the report warn of such a run",
    "4443c45", "fuse", RunTraits.has_old_grid, is_sure=True,
)  # fmt: skip
"""Every command warns of this one."""

WRONG_RESULTS = (
    WrongResult(
        "of sites with water or traffic",
        "**Mirror images, moving vehicles and drifting foam were points,** metres off with small sigmas",
        "0.9.0", "fuse",
    ),
    WrongResult(
        "of several take-offs",
        "**The zeros of their heights could differ by metres,** and the positions were then called noisy",
        "0.9.0", "ingest", RunTraits.has_several_takeoffs,
    ),
    WrongResult(
        "placed by noisy positions",
        "**The sigmas lacked the error of the heading.** Old fixes could place a map kilometres off",
        "0.9.0", "ingest", RunTraits.is_free_network,
    ),
    WrongResult(
        "of a nadir grid, with a rolling shutter and no logged velocities",
        "The focal length was 0.5 % too long",
        "0.9.0", "refine", RunTraits.has_positions,
    ),
    WrongResult(
        "with noisy positions and turns",
        "The positions near turns could get too much weight, and turn or bend the map",
        "0.9.0", "refine", RunTraits.has_positions,
    ),
    WrongResult(
        "scores against coarse rasters, flat sites and woods",
        "**The limits of the reference were charged to the map**",
        "0.9.0", "score", RunTraits.is_scored_by_survey,
    ),
    WrongResult(
        "in a CRS whose datum shift lacked its grid",
        "**The sigmas lacked the error of that shift,** which may be 2 m",
        "0.9.0", EXPORT,
    ),
    WrongResult(
        "with volumes beside the map, and web maps",
        "Far points gave such an outline a volume. The legend of the sigma read up to 20 times too high",
        "0.9.0", EXPORT,
    ),
    WrongResult(
        "of two equal drones or cameras that flew at the same time",
        "**They shared one zero of the heights.** A map could be `good` with six times its stated error",
        "0.8.0", "ingest", RunTraits.has_overlapping_sorties,
    ),
    WrongResult(
        "with checkpoints that are far off",
        "**These did not count,** so that a map could pass `[accept]` and get an ASPRS class",
        "0.8.0", "refine", RunTraits.has_far_checkpoints, is_sure=True,
    ),
    WrongResult(
        "scores against a terrain model",
        "**Roofs and crowns were fitted to the ground.** The zero of the heights could be tens of metres off, and the "
        "map got the blame",
        "0.8.0", "score", RunTraits.is_scored_by_survey,
    ),
    WrongResult(
        "that passed limits of `[accept]`",
        "**A measurement of a corner, or a rough one, could pass a map with three times the allowed error.** A lost "
        "strip did not lower the coverage",
        "0.7.0", "fuse", RunTraits.has_limits,
    ),
    WrongResult(
        "in parts that no photo joins",
        "**They stated the scale and the tilt of one rigid map,** which could be many times too accurate",
        "0.7.0", "refine", RunTraits.has_parts,
    ),
    WrongResult(
        "from DJI photos with `AltitudeType=RtkAlt`, but without RTK",
        "**Their heights counted as ellipsoidal, and were off by the height of the geoid,** often 30 m",
        "0.7.0", "ingest", RunTraits.has_ellipsoidal_tags,
    ),
    WrongResult(
        "without positions, with a flying height and no focal length",
        "**The focal length could be half the true one,** because the model had no unit yet",
        "0.7.0", "ingest", RunTraits.is_free_network,
    ),
    WrongResult(
        "oblique, with positions but without attitudes",
        "**In a turn, the model could fold, replace right positions or get a second lens.** A small map could tilt by "
        "four times its sigma",
        "0.6.0", "ingest", RunTraits.is_oblique_without_attitudes,
    ),
    WrongResult(
        "long strips without usable positions",
        "**Their scale could drift by several percent from one end to the other**",
        "0.6.0", "refine", RunTraits.is_free_network,
    ),
    WrongResult(
        "from bags with several sensors, or with a camera that hangs upside down",
        "**Kalibr's mount could go to the IMU of a LiDAR, and the map could lie on its side.** Two receivers on one "
        "topic were mixed. Sweeps on a LiDAR's own clock were a turn late",
        "0.6.0", "ingest", RunTraits.has_bags,
    ),
    WrongResult(
        "scores against tiles or rasters",
        "**The measured errors of 0.5.0 held predicted ones for plants and walls, and could be far too small.** Sigmas "
        "kept a shift that the errors had lost, so a bent or noisy map could be `good`",
        "0.6.0", "score", RunTraits.is_scored_by_survey, is_sure=True,
    ),
    WrongResult(
        "scores against depth images or the sweeps of a bag",
        "**They claimed to measure the tilt, which they cannot show.** A noisy map could be `good`",
        "0.6.0", "score", RunTraits.is_scored_on_board, is_sure=True,
    ),
    WrongResult(
        "reports with `score.control_points`",
        "**The RMSE at the checkpoints in the HTML report lacked the shift of the map**",
        "0.6.0", "score", RunTraits.is_scored_by_points, is_sure=True,
    ),
    WrongResult(
        "scores against airborne LiDAR",
        "**The shift of a map counted as an error within it.** Among houses or trees, that shift and the zero of the "
        "heights could be metres off. An export of the run could become its own reference",
        "0.5.0", "score", RunTraits.is_scored_by_lidar,
    ),
    WrongResult(
        "with a log, and control points that are rougher than stated",
        "**They could be `good` with several times the stated error**",
        "0.5.0", "refine", lambda run: run.has_positions() and not run.lacks_control_points(),
    ),
    WrongResult(
        "with a step between two take-offs",
        "The map lay between both, and could be tilted. Heights now count from the first take-off point",
        "0.5.0", "refine", RunTraits.has_several_takeoffs,
    ),
    WrongResult(
        "of bags",
        "**With local poses and no transform to the camera, the map was off by the lever arm.** Heights of "
        "ArduPilot's DDS were off by the geoid. A score could use a depth camera instead of the LiDAR",
        "0.5.0", "ingest", RunTraits.has_bags,
    ),
    WrongResult(
        "of DJI photos with DJI's own log",
        "The log replaced the better tags, and moved photos by metres",
        "0.5.0", "ingest", lambda run: run.has_log() and run.has_barometer_heights(),
    ),
    WrongResult(
        "volumes in a web map of dense points",
        "Beside walls and trees, the sigma of a net volume could be half or twice that of `epitransfer volume`",
        "0.4.0", EXPORT,
    ),
    WrongResult(
        "volumes from a DXF with blocks, or with `_hole` in small letters",
        "Shapes in a block lost their layers, and a hole could count as an outline",
        "0.4.0", EXPORT,
    ),
    WrongResult(
        "from an autopilot's log or a bag",
        "**A plain receiver, or a blend of two, could pass for RTK:** heights were 2 m off with a sigma of 0.3 m. "
        "Positions could be 70 ms early",
        "0.4.0", "ingest", RunTraits.has_log,
    ),
    WrongResult(
        "of a wall, from a few photos with logged attitudes",
        "Right attitudes could be replaced, so that the wall lay on the ground",
        "0.4.0", "ingest", RunTraits.has_replaced_attitudes,
    ),
    WrongResult(
        "with PPK",
        "**With a lever arm, the solution was dropped.** Without one, the antenna counted as the camera. A plain log "
        "replaced better geotags",
        "0.4.0", "ingest", RunTraits.has_log,
    ),
    WrongResult(
        "scores of a scene that reaches beyond 100 m",
        "**Only points within 100 m of the camera were scored: 1 % of a map from 110 m, with the verdict `good`**",
        "0.4.0", "score", RunTraits.is_beyond_scored_range, is_sure=True,
    ),
    WrongResult(
        "scores against tiles that are noisy, misplaced, or of several surveys",
        "A shift of over 12 m, or other ground, gave a false tilt and shift. Surveys were mixed, and the scored share "
        "depended on the noise of the tiles and the errors of the map",
        "0.4.0", "score", RunTraits.is_scored_by_lidar,
    ),
    WrongResult(
        "from an autopilot with RTK",
        "**Heights could be those of the barometer: 1.6 m too high, with a sigma of 2 cm.** A second receiver got the"
        " sigmas of the first",
        "0.3.0", "ingest", RunTraits.has_log,
    ),
    WrongResult(
        "with RTK or a hot shoe",
        "The receiver's delay and the lever arm counted as exact. An orbit was turned by 0.44°, and 21 cm off with a "
        "sigma of 4 cm",
        "0.3.0", "refine", RunTraits.has_log,
    ),
    WrongResult(
        "from photos without good positions",
        "A photo that hung on one weak pair could lie far from its place. Over rows of equal trees, right positions "
        "could be dropped without a word",
        "0.3.0", "ingest", RunTraits.is_free_network,
    ),
    WrongResult(
        "of photos without tags from a zoom lens",
        "The zoom could pass for a distortion, and bend the model",
        "0.3.0", "ingest", RunTraits.has_guessed_lens,
    ),
    WrongResult(
        "with classes",
        "Fences, sheds and walls could count as vegetation",
        "0.3.0", EXPORT,
    ),
    WrongResult(
        "surfaces and orthomosaics from dense points, with thin overlap",
        "**A crown could stand on the open ground behind a tree or a house**",
        "0.3.0", EXPORT, RunTraits.has_dense_points,
    ),
    WrongResult(
        "dense points and meshes from photos with sky",
        "A tower could wear a cap of sky, 14 m high. Run `dense` again first",
        "0.3.0", EXPORT, RunTraits.has_dense_points,
    ),
    WrongResult(
        "of temperatures",
        "**The correction could remove a real gradient, or add a ramp of several kelvins**",
        "0.3.0", EXPORT, RunTraits.may_be_thermal,
    ),
    WrongResult(
        "from a log without `ingest.mount`",
        "The times of the photos kept the error of the camera's clock",
        "0.3.0", "ingest", RunTraits.has_log_without_mount,
    ),
    WrongResult(
        "from a camera that keeps one heading",
        "Their errors could be two to four times the stated one",
        "0.3.0", "refine", RunTraits.keeps_heading,
    ),
    WrongResult(
        "from a log, of photos whose tags state the accuracy of an attitude",
        "The log's attitudes got that accuracy, so the mount could count as exact",
        "0.3.0", "ingest", RunTraits.has_log,
    ),
    WrongResult(
        "from a Mavic Pro, a Mini 4 Pro or a Zenmuse XT",
        "The focal length was 9 % too long, 6 % too short, or a guess",
        "0.3.0", "ingest", RunTraits.has_corrected_sensor,
    ),
    WrongResult(
        "from a Mavic 2 Enterprise Advanced",
        "Its tags passed for PPK",
        "0.3.0", "ingest", RunTraits.is_mavic_2_enterprise,
    ),
    WrongResult(
        "with a calibration for a binned, cropped or resized image",
        "The binning could count twice, and a calibration file's `roi` was ignored",
        "0.3.0", "ingest", RunTraits.has_calibration,
    ),
    WrongResult(
        "scores against LiDAR",
        "**`rmse_h_m` passed for the horizontal error, but is measured along the rays.** `registration` now has that "
        "error. Tiles in subfolders were left out, and unclassified returns counted as wrong classes",
        "0.3.0", "score", RunTraits.is_scored_by_lidar, is_sure=True,
    ),
    WrongResult(
        "products that were made while `RUN/dense` was deleted",
        "**They are from the sparse points, but passed for dense ones** once `dense` had run again. With the photos "
        "in place, delete `RUN/products`",
        "0.3.0", EXPORT, RunTraits.has_unchecked_products,
    ),
    WrongResult(
        "orthomosaics with `--crs`, and patches from a DXF without a `.prj` file",
        "The patches were left out",
        "0.3.0", EXPORT, RunTraits.has_patches,
    ),
    WrongResult(
        "seamlines in a GeoPackage",
        "`area_m2` was on the grid, not on the ground",
        "0.3.0", EXPORT,
    ),
    WrongResult(
        "volumes from a DXF with islands or clipped blocks, or from a KML with pictures or hidden placemarks",
        "Islands were no holes, and the others became outlines",
        "0.3.0", EXPORT,
    ),
    WrongResult(
        "3D Tiles, KMZ and MBTiles with a national or European datum",
        "They lay up to 2 m off on a globe",
        "0.3.0", EXPORT, RunTraits.has_own_datum,
    ),
    WrongResult(
        "from a camera whose tags are seconds late, as on one Zenmuse XT2",
        "**Strips could lie 18 m off** along the line of flight: the delay passed for a jump of the receiver",
        "e237652", "refine", RunTraits.has_tagged_positions,
    ),
    WrongResult(
        "with a column of units in lengths, surveys, control points or positions",
        "**The column was ignored:** 100 ft became 100 m",
        "e237652", "refine", RunTraits.has_typed_table,
    ),
    WrongResult(
        "of bands from several flights with their own panels, or with early firmware of the DLS 2",
        "All flights took the median panel; the sun's elevation came from a wrong tag",
        "e237652", "ingest", RunTraits.has_calibrated_bands,
    ),
    WrongResult(
        "with masks that are transparent, or named `NAME.mask.png` or `NAME.JPG.png`",
        "Nothing was masked",
        "e237652", "ingest", RunTraits.may_have_masks,
    ),
    WrongResult(
        "from the second camera of an ArduPilot drone with two gimbals",
        "Its photos got the angles of the first gimbal",
        "e237652", "ingest", RunTraits.has_log,
    ),
    WrongResult(
        "tied with `refine.reference`",
        "The tie could change the map's size by more than its sigmas: it cut the hills of the reference, took a "
        "stretch for a shift, and left out roofs on flat ground",
        "e237652", "refine", RunTraits.is_tied, is_sure=True,
    ),
    WrongResult(
        "straight down, without a focal length in the tags",
        "A guessed focal length could drift by half and count as determined. Heights change; the plan does not",
        "e237652", "refine", RunTraits.has_guessed_lens,
    ),
    WrongResult(
        "of photos from the hand",
        "**They could be upside down or on their side:** orientation tags were ignored, and a phone's heights were "
        "trusted",
        "e237652", "ingest", RunTraits.may_be_from_hand,
    ),
    WrongResult(
        "with known lengths and positions",
        "The lengths only checked the map, so a phone's positions could leave its size 12 % off",
        "e237652", "refine", RunTraits.has_lengths_and_positions, is_sure=True,
    ),
    WrongResult(
        "of photos without tags from a zoom lens",
        "All photos got one focal length",
        "e237652", "ingest", RunTraits.has_guessed_lens,
    ),
    WrongResult(
        "without positions, of façades with equal windows",
        "One false pair could join two ends of a street",
        "e237652", "ingest", RunTraits.is_free_network,
    ),
    WrongResult(
        "of bands from files of 12 bits",
        "**Radiance was 0.06 of the truth**",
        "e237652", EXPORT, RunTraits.has_bands,
    ),
    WrongResult(
        "volumes from a DXF with hatches, sheets or hidden layers",
        "A hatched pile was listed twice, and other objects became outlines",
        "e237652", EXPORT,
    ),
    WrongResult(
        "GeoTIFFs with an odd number of rows or columns in some level",
        "Overviews were shifted by up to one of their cells. The full resolution was right",
        "e237652", EXPORT,
    ),
    WrongResult(
        "web maps cut with `--area`",
        "**They hold outlines, surveyed points and some pixels from outside the area.** Export them again before you "
        "send them",
        "e237652", EXPORT,
    ),
    WrongResult(
        "from a log with several boots",
        "Photos could get the poses of another battery",
        "a798512", "ingest", RunTraits.has_log,
    ),
    WrongResult(
        "from a log whose positions jump, or are only noisy",
        "A jump bent the map, and noise changed its scale",
        "a798512", "refine", RunTraits.has_positions,
    ),
    WrongResult(
        "with a survey that has both `Height` and `Elevation`",
        "**Ellipsoidal heights could pass for heights above sea level**",
        "a798512", "refine", RunTraits.has_survey,
    ),
    WrongResult(
        "of a Sequoia's bands, or of a RedEdge",
        "The black level of the Sequoia was wrong, and two faults in the time tags of the RedEdge were not corrected",
        "a798512", "ingest", RunTraits.is_sequoia_or_rededge,
    ),
    WrongResult(
        "oblique, with a wrong focal length in the tags",
        "It was not always corrected",
        "a798512", "ingest", RunTraits.has_tagged_lens,
    ),
    WrongResult(
        "comparisons of sparse maps",
        "The shift between the maps stayed, so houses counted as changes. Run `compare` again",
        "a798512", EXPORT,
    ),
    WrongResult(
        "orthomosaics of built-up sites",
        "They could show a wall in a lane, or a roof on the street",
        "a798512", EXPORT,
    ),
    WrongResult(
        "without control points",
        "A gimbal's horizon tilted them, and its drift changed the focal length",
        "1a3fed4", "refine", RunTraits.lacks_control_points, is_sure=True,
    ),
    WRONG_HEIGHTS,
    WrongResult(
        "flown at several heights above take-off",
        "The barometer's scale counted as exact. The map may move by metres, and its sigmas grow",
        "4443c45", "refine", RunTraits.has_barometer_heights,
    ),
    WrongResult(
        "from RTK, with `ingest.height_datum=egm96`",
        "Heights were relabelled, not converted",
        "4443c45", "ingest", RunTraits.states_egm96,
    ),
    WrongResult(
        "from a receiver that logs no geoid height",
        "Its heights are not ellipsoidal. Set `ingest.height_datum`",
        "4443c45", "ingest", RunTraits.has_ellipsoidal_log,
    ),
    WrongResult(
        "with areas or volumes",
        "They were on the grid, not on the ground",
        "4443c45", EXPORT,
    ),
)  # fmt: skip
