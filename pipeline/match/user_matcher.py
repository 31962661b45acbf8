"""The user's matcher: it only proposes matches, which are then refined and verified like those of any other."""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.errors import OUT_OF_MEMORY, EpiTransferError, ResourceError, UsageError
from epitransfer.pipeline.core.facts import require
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.arrays import Bytes, Floats
from epitransfer.pipeline.core.geometry.matches import Matches, convert_matches
from epitransfer.pipeline.core.geometry.poses import RelativePose
from epitransfer.pipeline.inputs.images.reading import read_colour
from epitransfer.pipeline.match.matcher import PairImage, SearchLimits
from epitransfer.pipeline.match.user_function import UserFunction


@dataclass(frozen=True)
class MatcherPhoto:
    """What the user's function gets of a photo."""

    name: str  # the frame's id
    _file: ImageFile

    @cached_property
    def image(self) -> Bytes:
        """Red, green and blue (height, width, 3). A function that only looks up stored matches decodes nothing."""
        return np.array(read_colour(self._file), order="C")


@dataclass(frozen=True, slots=True)
class UserMatcher:
    """Calls `function(ref, src)` for each pair."""

    function: UserFunction
    digest: str  # of its files
    most: int  # matches of a pair
    extractor: None = None
    uses_colour: bool = False  # the subpixel fit needs only grey images

    def find_matches(self, ref: PairImage, src: PairImage, pose: RelativePose, limits: SearchLimits) -> Matches:
        """See `Matcher.find_matches`; the score is 1."""
        ref_px, src_px = self._propose(ref, src)
        rows = np.flatnonzero(ref.camera.contains(ref_px) & src.camera.contains(src_px))
        band = limits.epipolar_band(ref_px[rows], ref.camera, src_px[rows], src.camera, pose)
        each = np.arange(len(rows))
        rows = rows[band.allows(each, each)]
        if len(rows) > self.most:
            # A fixed step could pick single columns of a grid.
            rows = np.sort(np.random.default_rng(0).choice(rows, self.most, replace=False))
        variance_px2 = np.full(len(rows), limits.position_variance_px2(ref.camera, src.camera))
        return Matches.isotropic(ref_px[rows], src_px[rows], variance_px2, np.ones(len(rows)))

    def _propose(self, ref: PairImage, src: PairImage) -> Floats:
        """(2, n, 2) the pixels in ref and in src."""
        with self._naming_errors("cannot be loaded"):
            function = self.function.load(self.digest)
        pair = f"the pair {ref.name}~{src.name}"
        with self._naming_errors(f"failed on {pair}"), self.function.running():
            returned = function(*(MatcherPhoto(one.name, require(one.file)) for one in (ref, src)))
        try:
            return convert_matches(returned)
        except ValueError as error:
            raise UsageError(
                "E-MATCH-04", f"the matcher {self.function.name} returned no matches that can be read for {pair}",
                found=str(error), expected="two arrays (n, 2) of columns and rows, in ref and in src; n may be 0",
            ) from error  # fmt: skip

    @contextmanager
    def _naming_errors(self, what: str) -> Iterator[None]:
        """The user's exception becomes our error. It may not survive the way back from a worker."""
        try:
            yield
        except EpiTransferError:
            raise
        except (Exception, SystemExit) as error:
            found = f"{type(error).__name__}: {error}"
            kind = ResourceError if isinstance(error, MemoryError) or OUT_OF_MEMORY.search(found) else UsageError
            message = f"the matcher {self.function.name} {what}"
            raise kind("E-MATCH-03", message, where=self._locate(error), found=found) from error

    def _locate(self, error: BaseException) -> str:
        """The last line of the user's files that an error has passed."""
        files = self.function.list_files()
        frames = [frame for frame in traceback.extract_tb(error.__traceback__) if Path(frame.filename) in files]
        return f"{frames[-1].filename}, line {frames[-1].lineno}" if frames else "match.matcher"
