"""MAVLink telemetry logs, written message by message."""

import struct
from pathlib import Path
from typing import Any

import numpy as np
from pymavlink.dialects.v20 import ardupilotmega as mavlink

from epitransfer.pipeline.inputs.readers.flight_log import FlightLog
from epitransfer.pipeline.inputs.readers.logs.mavlink import Sender
from epitransfer.pipeline.inputs.readers.logs.tlog import read
from tests.support.fuzzing import check

# The ground station's clock when the vehicle of the hand-made logs boots, us.
BOOT_US = 1_700_000_000_000_000


class Link:
    """A log in the making: messages lie in it in the order of their arrival, 50 ms after they were sent."""

    def __init__(self) -> None:
        self.records: list[tuple[int, bytes]] = []
        self.boot_us = BOOT_US
        self.senders: dict[Sender, Any] = {}

    def send(self, kind: str, at_s: float, sender: Sender = (1, 1), *, old: bool = False, **fields: Any) -> None:
        """One message, sent `at_s` after the vehicle's boot."""
        writer = self.senders.setdefault(sender, mavlink.MAVLink(None, srcSystem=sender[0], srcComponent=sender[1]))
        message = getattr(writer, f"{kind}_encode")(**fields)
        stamp_us = self.boot_us + round(at_s * 1e6) + 50_000
        self.records.append((stamp_us, struct.pack(">Q", stamp_us) + message.pack(writer, force_mavlink1=old)))

    @property
    def data(self) -> bytes:
        """The file."""
        return b"".join(record for _, record in sorted(self.records, key=lambda item: item[0]))

    def heartbeat(self, at_s: float, sender: Sender = (1, 1), autopilot: int = 3, kind: int = 2) -> None:
        self.send(
            "heartbeat", at_s, sender, type=kind, autopilot=autopilot, base_mode=0, custom_mode=0, system_status=4
        )

    def position(self, at_s: float, sender: Sender = (1, 1), **changed: Any) -> None:
        fields = {"time_boot_ms": round(at_s * 1000), "lat": 451234567, "lon": 71234567, "alt": 300_000} | changed
        rest = {"relative_alt": 50_000, "vx": 0, "vy": 0, "vz": 0, "hdg": 0}
        self.send("global_position_int", at_s, sender, **(rest | fields))

    def attitude(self, at_s: float, yaw: float = 0.3, pitch: float = 0.0, roll: float = 0.0) -> None:
        rates = {"rollspeed": 0.0, "pitchspeed": 0.0, "yawspeed": 0.0}
        self.send("attitude", at_s, time_boot_ms=round(at_s * 1000), roll=roll, pitch=pitch, yaw=yaw, **rates)

    def system_time(self, at_s: float, utc_minus_stamp_s: float = 0.0) -> None:
        unix_us = self.boot_us + round((at_s + utc_minus_stamp_s) * 1e6)
        self.send("system_time", at_s, time_unix_usec=unix_us, time_boot_ms=round(at_s * 1000))

    def gps(self, at_s: float, **changed: Any) -> None:
        fields = {"time_usec": round(at_s * 1e6), "fix_type": 3, "lat": 451234567, "lon": 71234567, "alt": 300_000}
        rest = {"eph": 70, "epv": 90, "vel": 0, "cog": 0, "satellites_visible": 12}
        self.send("gps_raw_int", at_s, **(fields | rest | changed))

    def gimbal(self, at_s: float, flags: int, q: Any, sender: Sender = (1, 1), own_s: float = 0.0) -> None:
        rates = dict.fromkeys(("angular_velocity_x", "angular_velocity_y", "angular_velocity_z"), 0.0)
        self.send(
            "gimbal_device_attitude_status", at_s, sender, target_system=0, target_component=0,
            time_boot_ms=round((at_s + own_s) * 1000), flags=flags, q=q, failure_flags=0, **rates,
        )  # fmt: skip

    def flight(self, begin_s: float, end_s: float, step_s: float = 0.2) -> None:
        """Heartbeats, positions and attitudes."""
        for at_s in np.arange(begin_s, end_s, step_s).tolist():
            self.heartbeat(at_s)
            self.position(at_s)
            self.attitude(at_s + 0.01)

    def read(self, folder: Path) -> FlightLog:
        path = folder / "made.tlog"
        path.write_bytes(self.data)
        log = read(str(path))
        check(log)
        return log


def flown(begin_s: float = 10.0, end_s: float = 20.0) -> Link:
    link = Link()
    link.flight(begin_s, end_s)
    for at_s in np.arange(begin_s, end_s).tolist():
        link.system_time(at_s)
    return link
