"""What kind of flight a run holds, as far as the manifest and the tables of any released version tell."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import numpy as np

from epitransfer.pipeline.core.errors import InputError
from epitransfer.pipeline.core.facts import ScoreFacts
from epitransfer.pipeline.core.files.layout import PRODUCTS
from epitransfer.pipeline.core.files.tables import read_table
from epitransfer.pipeline.core.geodesy.enu import SEMI_MAJOR_M
from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL, TAKEOFF
from epitransfer.pipeline.core.geometry.paths import guess_sorties
from epitransfer.pipeline.core.stage_records import MISSING, Records
from epitransfer.stages.engine.run_folder import RunFolder

_EARLIER_RANGE_M = 100.0
_BATTERY_CHANGE = np.timedelta64(120, "s")
_CORNER_RANGE = 1.3  # per depth, of a usual lens
# The length of the mean of all headings: 1 for a single heading, and 0 for strips that are flown there and back.
_ONE_HEADING = 0.5
_OBLIQUE_PITCH_DEG = -70.0
_THERMAL_WIDTH_PX, _LARGE_THERMAL_PX = 640, ((1024, 768), (1280, 1024))


class RunTraits:
    """Each method is False only if the run rules its trait out. Without the folder or a table, nothing is."""

    def __init__(self, records: Records, folder: RunFolder | None = None) -> None:
        self.records = records
        self._folder = folder

    def has_log(self) -> bool:
        """Poses come from a log, a bag or a file of positions."""
        return any(self._setting("ingest", key) for key in ("logs", "bags"))

    def has_limits(self) -> bool:
        """The workflow has `[accept]`."""
        return self._folder is None or "accept" in self._folder.workflow

    def has_far_checkpoints(self) -> bool:
        """`refine` has left out checkpoints that have enough marks."""
        return bool(self.records.get("refine", {}).get("facts", {}).get("checkpoints_far_off"))

    def has_parts(self) -> bool:
        """No pair joins some photos to the others."""
        return len(self.records.get("depth", {}).get("facts", {}).get("parts") or ()) > 1

    def has_bags(self) -> bool:
        """The images come from bags."""
        return bool(self._setting("ingest", "bags"))

    def has_log_without_mount(self) -> bool:
        """There is a log, and no angle of `ingest.mount`."""
        mount = self._setting("ingest", "mount") or {}
        return self.has_log() and all(mount.get(f"{angle}_deg") is None for angle in ("yaw", "pitch", "roll"))

    def has_ellipsoidal_log(self) -> bool:
        """The heights of a log were taken for ellipsoidal ones."""
        return self.has_log() and self._ingested.get("height_datum") == ELLIPSOIDAL

    def has_ellipsoidal_tags(self) -> bool:
        """Heights from the tags were taken for ellipsoidal ones, although no position is accurate to decimetres."""
        sigmas_m = [sigma_m for sigma_m in self._column("frames", "sigma_up_m") or () if sigma_m]
        is_tagged = "the tags" in self._ingested.get("position_sources", ())
        return is_tagged and self._ingested.get("height_datum") == ELLIPSOIDAL and min(sigmas_m, default=1.0) >= 1.0

    def has_barometer_heights(self) -> bool:
        """The heights are above take-off."""
        return self._ingested.get("height_datum") == TAKEOFF

    def has_several_takeoffs(self) -> bool:
        """The photos have a pause in which a battery can be changed, or `refine` has found a step."""
        if self._folder is None or self.records["refine"].get("facts", {}).get("flight_shifts"):
            return True
        with suppress(InputError):
            times = read_table(self._folder.output_path("frames"), "frames")["time"].drop_null().to_numpy()
            return bool(np.any(np.diff(np.sort(times)) > _BATTERY_CHANGE))
        return True

    def has_overlapping_sorties(self) -> bool:
        """The times and positions of the photos show cameras that were in the air together."""
        if self._folder is None:
            return True
        with suppress(InputError):
            frames = read_table(self._folder.output_path("frames"), "frames")
            frames = frames.select(["time", "east_m", "north_m", "up_m"]).drop_null().sort_by("time")
            time_s = frames["time"].cast("int64").to_numpy() / 1e9
            centre_m = np.column_stack([frames[name].to_numpy() for name in ("east_m", "north_m", "up_m")])
            # In order of time, the numbers of sorties that follow each other only rise.
            return bool(np.any(np.diff(guess_sorties(time_s, centre_m)) < 0))
        return True

    def states_egm96(self) -> bool:
        """The user has said that the heights are in EGM96."""
        return str(self._setting("ingest", "height_datum")).lower() == "egm96"

    def has_replaced_attitudes(self) -> bool:
        """The photos overruled a logged attitude."""
        return any("logged attitude" in phrase for phrase in self._ingested.get("overruled", ()))

    def is_oblique_without_attitudes(self) -> bool:
        """The photos gave their own attitudes, and some of them look ahead."""
        oriented = self._ingested.get("orientation") or {}
        if not oriented.get("attitudes_from_photos", oriented.get("frames_oriented")):
            return False
        pitches_deg = np.array(self._column("frames", "pitch_deg") or [0.0], float)
        return self.has_positions() and bool(np.any(pitches_deg > _OBLIQUE_PITCH_DEG))

    def is_free_network(self) -> bool:
        """The photos alone gave the shape of the model."""
        return bool(self._ingested.get("placement"))

    def has_positions(self) -> bool:
        """Logged positions hold the photos, or place their model."""
        return not self.is_free_network() or self._ingested["placement"]["by"] == "positions"

    def has_tagged_positions(self) -> bool:
        """These positions are those in the tags."""
        return self.has_positions() and "the tags" in self._ingested.get("position_sources", ("the tags",))

    def keeps_heading(self) -> bool:
        """Most photos look the same way."""
        headings = np.radians(np.array(self._column("frames", "yaw_deg") or [np.nan], float))
        return not abs(np.exp(1j * headings).mean()) < _ONE_HEADING

    def may_be_from_hand(self) -> bool:
        """Neither a log nor a gimbal gave the attitudes."""
        sources = self._column("frames", "pose_source") or [""]
        return not self.has_log() and not all("gimbal" in source for source in sources)

    def has_calibration(self) -> bool:
        """A file, a bag or a COLMAP model may have given the lens."""
        return bool(self._setting("ingest", "camera")) or self.has_log()

    def has_tagged_lens(self) -> bool:
        """No calibration file replaced the lens in the tags."""
        return not self._setting("ingest", "camera")

    def has_guessed_lens(self) -> bool:
        """A focal length was a guess."""
        sources = self._column("cameras", "source")
        return sources is None or any("guess" in source for source in sources)

    def has_corrected_sensor(self) -> bool:
        """The lens is from the tags of a Mavic Pro, a Mini 4 Pro or a Zenmuse XT."""
        return self.has_tagged_lens() and self._has_camera("FC220-", "FC8482-", "FLIR-", "XT", "ZENMUSEXT")

    def is_mavic_2_enterprise(self) -> bool:
        """The photos are those of a Mavic 2 Enterprise Advanced."""
        return self._has_camera("MAVIC2-ENTERPRISE-ADVANCED", "M2EA")

    def is_sequoia_or_rededge(self) -> bool:
        """The photos are those of a Parrot Sequoia or a MicaSense RedEdge."""
        return self._has_camera("SEQUOIA", "REDEDGE")

    def has_bands(self) -> bool:
        """Some photos are TIFFs, as those of all multispectral cameras."""
        images = self._column("frames", "image")
        names = [*(images or ()), *(self._column("frames", "other_lenses") or ())]
        return images is None or any(".tif" in str(name).lower() for name in names)

    def has_dense_points(self) -> bool:
        """The stage `dense` has run."""
        return "dense" in self.records

    def may_be_thermal(self) -> bool:
        """A photo has a second lens, or the size of a thermal sensor."""
        sizes = zip(self._column("cameras", "width") or [0], self._column("cameras", "height") or [0], strict=True)
        is_small = any(size[0] <= _THERMAL_WIDTH_PX or size in _LARGE_THERMAL_PX for size in sizes)
        return is_small or any(self._column("frames", "other_lenses") or ())

    def has_calibrated_bands(self) -> bool:
        """There are bands, and the version has read panels."""
        return self._knows("panel") and self.has_bands()

    def may_have_masks(self) -> bool:
        """The version has read masks. It kept no trace of those that it missed."""
        return self._knows("masks")

    def lacks_control_points(self) -> bool:
        """No control points hold the map."""
        return not self._setting("refine", "control_points")

    def has_survey(self) -> bool:
        """Surveyed points hold the map, or shift its reference."""
        return any(self._setting(stage, "control_points") for stage in ("refine", "score"))

    def has_typed_table(self) -> bool:
        """A table of points, lengths or positions may have been read."""
        return self.has_survey() or self.has_log() or bool(self._setting("refine", "distances"))

    def has_lengths_and_positions(self) -> bool:
        """Known lengths were given beside positions."""
        return bool(self._setting("refine", "distances")) and self.has_positions()

    def is_tied(self) -> bool:
        """The map is tied to a reference."""
        return bool(self._setting("refine", "reference"))

    def is_scored_by_lidar(self) -> bool:
        """The reference of the scores is no set of depth images."""
        return not self._setting("score", "depth_images")

    def is_scored_on_board(self) -> bool:
        """The reference of the scores moves with the camera."""
        return ScoreFacts.of(self.records["score"].get("facts", {})).is_on_board

    def is_scored_by_survey(self) -> bool:
        """The reference of the scores is a survey on earth."""
        return bool(self._ingested.get("origin")) and not self.is_scored_on_board()

    def is_scored_by_points(self) -> bool:
        """Surveyed points have shifted the reference of the scores."""
        return bool(self._setting("score", "control_points"))

    def is_beyond_scored_range(self) -> bool:
        """The score had the earlier default of its range, which did not reach the corners of the usual photo."""
        distance_m = self.records.get("depth", {}).get("facts", {}).get("distance_m") or 0.0
        return bool(self._setting("score", "max_range_m") == _EARLIER_RANGE_M < _CORNER_RANGE * distance_m)

    def has_own_datum(self) -> bool:
        """The positions, the control points or the reference may have named a datum."""
        is_stated = any(
            self._setting("ingest", key) not in (None, "auto") for key in ("position_datum", "positions_crs")
        )
        return is_stated or self.has_log() or self.is_tied() or not self.lacks_control_points()

    def has_old_grid(self) -> bool:
        """The CRS of the points has another ellipsoid than GRS 80 and WGS 84."""
        name = self.records["fuse"]["parts"].get("ingest.crs", "auto")
        if name in {"auto", "local"}:
            return False
        from pyproj import CRS  # noqa: PLC0415 - slow to import
        from pyproj.exceptions import CRSError  # noqa: PLC0415

        try:
            ellipsoid = CRS.from_user_input(name).ellipsoid
        except CRSError:
            return False
        return ellipsoid is not None and ellipsoid.semi_major_metre != SEMI_MAJOR_M

    def has_patches(self) -> bool:
        """The orthophoto has patches from a drawing."""
        return str(self._setting("orthophoto", "patches")).lower().endswith(".dxf")

    def has_unchecked_products(self) -> bool:
        """The key of a product names dense points, and is from before the keys had facts and looked at the disk."""
        keys = (self.records[name]["parts"] for name in PRODUCTS if name in self.records)
        return any(parts.get("dense", MISSING) != MISSING and "facts of dense" not in parts for parts in keys)

    @property
    def _ingested(self) -> Mapping[str, Any]:
        return self.records.get("ingest", {}).get("facts", {})

    def _setting(self, stage: str, key: str) -> Any:
        """The value with which a stage ran; None if its version lacked the key."""
        return self.records.get(stage, {}).get("config", {}).get(key, {}).get("value")

    def _knows(self, key: str) -> bool:
        return key in self.records.get("ingest", {}).get("config", {})

    def _has_camera(self, *models: str) -> bool:
        """The name of a camera begins with its model."""
        names = self._column("cameras", "camera_id")
        return names is None or any(name.upper().startswith(models) for name in names)

    def _column(self, table: str, name: str) -> list[Any] | None:
        if self._folder is not None:
            with suppress(InputError):
                return read_table(self._folder.output_path(table), table)[name].to_pylist()
        return None
