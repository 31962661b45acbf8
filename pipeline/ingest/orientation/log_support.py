"""How far the log of a flight holds against its photos."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from epitransfer.pipeline.ingest.orientation.model import Orientation
from epitransfer.pipeline.ingest.orientation.options import OrientationOptions


class LogRole(Enum):
    """What the logged poses are good for, from the most to the least."""

    CONFIRMED = auto()  # They explain the first matches, so no model was made
    KEPT = auto()  # They explain the matches of a whole model, which is dropped
    PRIORS = auto()  # Each position holds its photo in the model
    PLACEMENT = auto()  # The positions only place the model as a whole
    UNUSED = auto()  # They give the model no size, or there are none


@dataclass(frozen=True, slots=True)
class LogSupport:
    """What the photos say about the log as a whole."""

    role: LogRole
    contradicting: float  # Share of the links that contradict the logged positions
    is_contradicted: bool  # Whether these are so many that the log may be of another flight
    is_repeated: bool  # Whether the scene repeats so that only the log told right matches from false ones

    @classmethod
    def of(cls, found: Orientation, options: OrientationOptions) -> LogSupport:
        """At the end of an orientation."""
        if found.is_confirmed:
            role = LogRole.KEPT if found.is_log_kept else LogRole.CONFIRMED
        elif found.loose:
            role = LogRole.PLACEMENT if found.has_unit else LogRole.UNUSED
        else:
            role = LogRole.PRIORS
        return cls(role, found.contradicting, options.suggests_other_flight(found.contradicting), found.is_repeated)

    @property
    def is_start(self) -> bool:
        """Whether the later stages start from the logged poses."""
        return self.role in (LogRole.CONFIRMED, LogRole.KEPT)
