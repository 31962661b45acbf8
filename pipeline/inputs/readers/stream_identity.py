"""What a stream of a log or a bag is. Decisions read this record, never the name that the user sees."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto


class StreamSubject(Enum):
    """What the messages of a stream describe."""

    VEHICLE = auto()
    GIMBAL = auto()
    SETPOINT = auto()  # where the vehicle should be
    TRANSFORM = auto()  # one edge of the tree of frames
    SCENE = auto()  # as a camera or a LiDAR sees it
    INFRARED = auto()
    DEPTH = auto()  # the images or the cloud of a depth camera
    DERIVED = auto()  # a picture or a cloud that another program has made


class StreamClock(Enum):
    """Where the times of a stream come from."""

    STAMPS = auto()
    ARRIVAL = auto()  # the times of recording, because the stamps are missing, or count on the sensor's own clock


@dataclass(frozen=True, slots=True)
class StreamIdentity:
    """Tells a stream from the others of its file."""

    topic: str = ""  # or the type of message in a log
    frame: str = ""  # as its messages name it
    instance: str = ""  # the body, receiver or device, if the topic has several
    subject: StreamSubject = StreamSubject.VEHICLE
    clock: StreamClock = StreamClock.STAMPS

    @property
    def is_transform(self) -> bool:
        """Whether it is an edge of the tree of frames."""
        return self.subject is StreamSubject.TRANSFORM

    @property
    def name(self) -> str:
        """As messages and settings name a stream of a bag."""
        if self.is_transform:
            return f"{self.topic} {self.frame}>{self.instance}"
        return f"{self.topic} {self.instance}".rstrip()
