"""What differs between makers and models of cameras, as data: tags, conventions, sensors and file names."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum

from epitransfer.pipeline.core.geodesy.vertical_datums import ELLIPSOIDAL
from epitransfer.pipeline.inputs.readers.photos.photo_tags import Exif, Xmp

# --- attitudes and heights

# Yaw, pitch and roll of the optical axis, from north and the horizon.
GIMBAL_TAGS = (
    ("GimbalYawDegree", "GimbalPitchDegree", "GimbalRollDegree"),  # DJI, and newer firmware of Autel
    ("skydio:CameraOrientationNED/Yaw", "skydio:CameraOrientationNED/Pitch", "skydio:CameraOrientationNED/Roll"),
    ("parrot:CameraYawDegree", "parrot:CameraPitchDegree", "parrot:CameraRollDegree"),
)
# These are all 0 for a camera that looks straight down, with north at the top of the image.
# Source: Pix4D's specification of XMP camera tags; the senseFly tags are the attitude of the aircraft.
PIX4D_TAGS = ("Camera:Yaw", "Camera:Pitch", "Camera:Roll")
SENSEFLY_TAGS = ("sensefly:Heading", "sensefly:PitchAngle", "sensefly:RollAngle")
HEADING_TAGS = ("FlightYawDegree", "skydio:VehicleOrientationNED/Yaw", "parrot:DroneYawDegree")
# North, east, down.
VELOCITY_TAGS = (
    ("FlightXSpeed", "FlightYSpeed", "FlightZSpeed"),
    ("skydio:VehicleSpeedNED/X", "skydio:VehicleSpeedNED/Y", "skydio:VehicleSpeedNED/Z"),
)
ABOVE_TAKEOFF_TAGS = ("RelativeAltitude", "skydio:RelativeAltitude", "sensefly:Height")


@dataclass(frozen=True, slots=True)
class TagDialect:
    """How a maker uses Pix4D's tags and the EXIF altitude."""

    has_gimbal: bool = False
    roll_sign: float = 1.0
    # A lower Camera:Pitch counts from the horizon. Firmware differs, but a gimbal cannot look backwards.
    horizon_below_deg: float = -360.0
    height_datum: str = ""  # Of the altitude, if no tag names it
    names_datum: bool = True  # Whether Camera:VertCS is right without RTK
    has_enu_velocity: bool = (
        False  # Whether Camera:IMULinearVelocity is east, north, up; senseFly has a placeholder there
    )


# By a pattern of "make model"; the first match counts. Some Autel cameras give their make as "Camera".
# Sources: OpenAthena's readers for Autel and Parrot, which quote Parrot's "Embedded Photo Metadata"; OpenDroneMap.
_DIALECTS = {
    r" xl715$": TagDialect(has_gimbal=True, horizon_below_deg=45.0, names_datum=False),
    r"^autel|^camera x[lt]\d{3}": TagDialect(has_gimbal=True, horizon_below_deg=-5.0, names_datum=False),
    r"^parrot anafi.?ai": TagDialect(has_gimbal=True, height_datum=ELLIPSOIDAL),
    r"^parrot anafi.?(4k|thermal|usa)?$": TagDialect(has_gimbal=True, height_datum="egm96"),
    r"^parrot sequoia$": TagDialect(has_enu_velocity=True),
    r"^sensefly": TagDialect(roll_sign=-1.0),
}


def find_dialect(exif: Exif) -> TagDialect:
    """The conventions of a photo's camera."""
    name = f"{exif.make} {exif.model}".lower()
    return next((dialect for pattern, dialect in _DIALECTS.items() if re.search(pattern, name)), TagDialect())


# --- sensors


@dataclass(frozen=True, slots=True)
class Gyro:
    """How the samples in Camera:IMUAngularVelocity relate to the image."""

    cam_from_gyro: tuple[tuple[float, float, float], ...]  # The camera's axes are right, down, forward
    delay_s: float  # The first row is exposed this long after the first sample, beyond Camera:IMUTimeOffset


@dataclass(frozen=True, slots=True)
class Sensor:
    """The main sensor of a camera model."""

    width_mm: float | None = None
    # Time to read an image with the electronic shutter: one for all modes, or by the size of the image.
    readout_ms: float | Mapping[tuple[int, int], float] | None = None
    aspect: float = 4 / 3  # Narrower images use only a part of the width
    global_shutter: bool = False  # Or a mechanical one, unless the tags say otherwise
    focal_mm: float | None = None  # Identifies this sensor if others have the same model name
    always_global: bool = False  # A mechanical shutter can be switched off, and short exposures do without it
    lens_mm: float | None = None  # Focal length of its one lens, for photos whose tags have lost it
    has_variants: bool = False  # The model is sold with several sensors, so a size in the tags comes first
    gyro: Gyro | None = None


# By EXIF model. Widths are from data sheets; "effective" ones from a calibration; those of the Mavic 3T and of Autel
# from Theta's list DroneModels. The times are measurements collected by OpenDroneMap (opendm/rollingshutter.py).
_PHANTOM_3, _PHANTOM_4_PRO = Sensor(6.317, 33), Sensor(13.2, 33, 3 / 2, global_shutter=True)
_SENSORS = {
    # DJI
    **dict.fromkeys(("FC300C", "FC300S", "FC300X", "FC300XW"), _PHANTOM_3),
    "FC330": Sensor(6.25, 33),  # Phantom 4
    **dict.fromkeys(("FC6310", "FC6310S", "FC6310R"), _PHANTOM_4_PRO),
    "FC6360": Sensor(4.8, None, 16 / 13, global_shutter=True, always_global=True),  # Phantom 4 Multispectral; effective
    "FC220": Sensor(6.17, 64),  # Mavic Pro
    "FC2103": Sensor(6.17, 32),  # Mavic Air
    "FC3170": Sensor(6.4, 27),  # Mavic Air 2
    "FC3411": Sensor(13.2, 32, 3 / 2),  # Air 2S
    "FC8282": Sensor(9.6),  # Air 3
    "FC7203": Sensor(6.17, {(4000, 3000): 25, (4000, 2250): 19}),  # Mavic Mini
    "FC7303": Sensor(6.17),  # Mini 2
    "FC3682": Sensor(None, 23),  # Mini 3
    "FC3582": Sensor(9.6, {(4032, 3024): 26, (8064, 6048): 60}),  # Mini 3 Pro
    # Mini 4 Pro; effective: DroneModels has 3,019 px at 4,032 px, and calibrations in HOT's ScaleODM 2,984 and 2,990.
    "FC8482": Sensor(9.0, {(4032, 3024): 21, (4032, 2268): 16, (8064, 6048): 58, (8064, 4536): 43}),
    "L1D-20C": Sensor(13.2, {(5472, 3648): 56, (5472, 3078): 47}, 3 / 2),  # Mavic 2 Pro
    "FC2204": Sensor(6.17),  # Mavic 2 Zoom
    "FC2403": Sensor(6.5),  # Mavic 2 Enterprise Dual; effective, from DroneModels
    "MAVIC2-ENTERPRISE-ADVANCED": Sensor(None, 31),
    "L2D-20C": Sensor(17.3, 16.6),  # Mavic 3
    **dict.fromkeys(("M3E", "M3M"), Sensor(17.3, global_shutter=True, focal_mm=12.29)),
    "M3T": Sensor(6.43, focal_mm=4.4),
    "FC350": Sensor(6.17, 30),  # Zenmuse X3
    "FC6510": Sensor(13.2, None, 3 / 2, global_shutter=True),  # Zenmuse X4S
    **dict.fromkeys(("FC550", "FC6520"), Sensor(17.3)),  # Zenmuse X5, X5S
    "FC6540": Sensor(23.5, None, 3 / 2),  # Zenmuse X7
    "ZENMUSEP1": Sensor(35.9, None, 3 / 2, global_shutter=True),
    **dict.fromkeys(("XT2", "ZENMUSEXT2"), Sensor(7.43, focal_mm=8.0)),  # The colour camera
    # Autel
    "XT701": Sensor(None, 25),  # EVO II
    "XT705": Sensor(12.75, 30, 3 / 2),  # EVO II Pro
    "XL705": Sensor(12.75, None, 3 / 2),  # EVO II Pro V3
    "XL724": Sensor(None, 29),  # EVO Nano+
    # Parrot, Yuneec, GoPro
    "ANAFI": Sensor(None, 39),
    # The colour camera. Axes and delay give the least epipolar residual on one real flight, with firmware 1.3.2.
    "SEQUOIA": Sensor(gyro=Gyro(((0.0, 1.0, 0.0), (-1.0, 0.0, 0.0), (0.0, 0.0, 1.0)), delay_s=0.042)),
    "E90": Sensor(None, 44),
    "HERO4 BLACK": Sensor(None, 30),
    "HERO8 BLACK": Sensor(None, 17),
}
# The nominal focal lengths of the models that have one sensor behind one fixed lens.
# Sources: the tags of real photos, Lensfun's database, and DJI's description of the Zenmuse X4S.
_LENSES_MM = {
    **dict.fromkeys(("FC300C", "FC300S", "FC300X", "FC300XW", "FC330", "FC350"), 3.61),
    **dict.fromkeys(("FC6310", "FC6310S", "FC6310R", "FC6510"), 8.8),
    **dict.fromkeys(("FC2103", "FC3170", "FC7203", "FC7303"), 4.5),
    **dict.fromkeys(("FC3582", "FC8482"), 6.72),
    "FC6360": 5.74,
    "FC220": 4.7,
    "FC3411": 8.4,
    "L1D-20C": 10.26,
    "L2D-20C": 12.29,
}
_SENSORS |= {model: replace(_SENSORS[model], lens_mm=lens_mm) for model, lens_mm in _LENSES_MM.items()}
# These models also have a thermal sensor of the shape 5:4, with 640 x 512 pixels of 12 micrometres. Its focal lengths
# are nominal too.
_THERMAL_LENSES_MM = {
    **dict.fromkeys(("ZH20T", "ZENMUSEH20T"), 13.5),
    **dict.fromkeys(("MAVIC2-ENTERPRISE-ADVANCED", "M2EA"), 9.0),
    **dict.fromkeys(("M30T", "M3T", "XL715"), 9.1),
    **dict.fromkeys(("XT709", "XL709"), 13.0),
}
# The Zenmuse XT, whose model is "FLIR", the XT2 and the XT S have 640 x 512 or 336 x 256 pixels of 17 micrometres.
# They are sold with several lenses, so they have none here. Sources: DroneModels, and OpenSfM's list of sensors.
_ZENMUSE_XT = (Sensor(10.88, None, 640 / 512, has_variants=True), Sensor(5.712, None, 336 / 256, has_variants=True))
_THERMAL = {
    **{model: (Sensor(7.68, None, 5 / 4, lens_mm=lens_mm),) for model, lens_mm in _THERMAL_LENSES_MM.items()},
    **dict.fromkeys(("FLIR", "XT2", "ZENMUSEXT2", "XT S", "XTS"), _ZENMUSE_XT),
}
# The size of the thermal photos of a model whose two sensors have one shape. Source: DroneModels.
_ENLARGED_THERMAL = {"FC2403": (640, 480)}
_SAME_LENS = 0.1
# By a pattern of "make model": approximate focal length of the widest mode, as a share of the long side.
FISHEYES = {
    r"gopro": 0.44,
    r"parrot.* (bebop|disco)": 0.35,
    r"dji.* (fc3305|fc8183|fc8485|ac00\d|osmo ?action)": 0.46,  # FPV, Avata, Avata 2, Action
}


def find_sensor(exif: Exif, width: int, height: int) -> Sensor:
    """The sensor that took a photo; one without values if it is unknown."""
    if thermal := _find_thermal_sensor(exif, width, height):
        return thermal
    if _ENLARGED_THERMAL.get(exif.model.strip().upper()) == (exif.pixel_size or (width, height)):
        return Sensor()
    sensor = _SENSORS.get(exif.model.strip().upper(), Sensor())
    is_other = sensor.focal_mm and exif.focal_mm and abs(exif.focal_mm / sensor.focal_mm - 1.0) > _SAME_LENS
    return Sensor() if is_other else sensor


def _find_thermal_sensor(exif: Exif, width: int, height: int) -> Sensor | None:
    """The thermal sensor of the model that has exactly the shape of the photo."""
    sensors = _THERMAL.get(exif.model.strip().upper(), ())
    return next((sensor for sensor in sensors if width == sensor.aspect * height), None)


# --- bands and lenses that share an exposure


class BandKind(IntEnum):
    """Kinds of images, the best for mapping first."""

    COLOUR = 0
    PANCHROMATIC = 1
    GREEN = 2
    OTHER_BAND = 3
    ZOOM = 4
    THERMAL = 5
    PREVIEW = 6


@dataclass(frozen=True, slots=True)
class Band:
    """One of the bands or lenses of a camera."""

    kind: BandKind = BandKind.COLOUR
    name: str = "colour"
    has_global_shutter: bool = field(default=False, compare=False)


SPECTRAL_KINDS = (BandKind.PANCHROMATIC, BandKind.GREEN, BandKind.OTHER_BAND)

SERIAL_TAGS = ("CameraSerialNumber", "DroneSerialNumber")
CAPTURE_TAGS = ("CaptureUUID", "Camera:CaptureUUID", "micasense:CaptureId")
BAND_TAGS, _LENS_TAGS = ("Camera:BandName", "BandName"), ("ImageSource", "skydio:CameraSource")
# DJI's multispectral cameras state the exposure time in microseconds, and the gain as a factor.
EXPOSURE_US_TAGS, GAIN_TAGS = ("ExposureTime",), ("SensorGain",)
BLACK_LEVEL_TAGS = ("BlackLevel", "BlackCurrent", "Camera:BlackCurrent")
# File names with the band as their group: DJI, Autel, Parrot Sequoia.
_BAND_IN_NAME = (
    r"DJI_(?:\d{14}_)?\d{4}_(MS_[A-Z]+|[DVWZTRSF])(?:_.*)?",
    r"(IRX)_\d{4}",
    r"IMG_\d{6}_\d{6}_\d{4}_(RGB|GRE|RED|REG|NIR)",
)
# By a pattern of "make model": further thermal cameras. Their larger photos come from a colour sensor.
_THERMAL_CAMERAS, _THERMAL_PX = r"flir|^dji xt(2| ?s)?$", 640
_KINDS = {
    r"[dvw]|rgb|red,? ?green,? ?blue|.*(wide|visible).*": BandKind.COLOUR,
    r"panchro.*": BandKind.PANCHROMATIC,
    r"green|gre|ms_g": BandKind.GREEN,
    r"z|.*(zoom|tele).*": BandKind.ZOOM,
    r"[tr]|irx|lwir|(infrared|thermal).*": BandKind.THERMAL,
    r"[sf]": BandKind.PREVIEW,
}


def find_band(exif: Exif, xmp: Xmp, width: int, height: int, name: str = "") -> Band:
    """The band or lens of a photo, by its tags or else by its file name without suffix."""
    bands, lenses = ([xmp.tags[tag] for tag in tags if xmp.tags.get(tag)] for tags in (BAND_TAGS, _LENS_TAGS))
    bands += [found[1] for pattern in _BAND_IN_NAME if (found := re.fullmatch(pattern, name, re.IGNORECASE))]
    is_thermal = _find_thermal_sensor(exif, width, height) or (
        re.search(_THERMAL_CAMERAS, f"{exif.make} {exif.model}".lower()) and max(width, height) <= _THERMAL_PX
    )
    label = next(iter(bands + lenses), "thermal" if is_thermal else "")[:40]
    kind = next((kind for pattern, kind in _KINDS.items() if re.fullmatch(pattern, label.lower())), None)
    if kind is None and bands:
        return Band(BandKind.OTHER_BAND, label, has_global_shutter=True)
    kind, shutter = kind or BandKind.COLOUR, xmp.tags.get("ShutterType", "").lower()
    # The sensors for single bands all have one.
    is_global = kind in SPECTRAL_KINDS or shutter == "mechanical" or find_sensor(exif, width, height).global_shutter
    return Band(kind, kind.name.lower(), is_global)


def correct_exposure(exif: Exif) -> float | None:
    """The exposure time in s. Early firmware of the RedEdge states its shortest one wrongly, by MicaSense's library."""
    is_wrong = exif.model.startswith("RedEdge") and abs((exif.exposure_s or 0.0) - 1.0 / 6329.0) < 1e-6
    return 0.000274 if is_wrong else exif.exposure_s
