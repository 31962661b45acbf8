"""Checks that a camera matrix belongs to its image size, whether a file, a log or the tags of a photo state it.

A lens has its principal point near the centre of its sensor. If it is far from there, the matrix probably belongs to
images of another size, and then its focal length is wrong by the same factor.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from epitransfer.pipeline.core.geometry.cameras import Camera

# A principal point is far from the centre beyond this share of the width or height. The thermal lens of the
# public flight `aos` has 7 %.
_FAR = 0.1
# A repair must bring the principal point this many times nearer to the centre.
_NEARER = 3.0
# Usual ratios between two modes of a camera. Without other evidence, one must centre the principal point within
# `_NEAR` of the width and height. That leaves the ratio uncertain by twice as much.
_SIMPLE_RATIOS = (1.5, 2.0, 3.0, 4.0, 8.0)
_NEAR = 0.03


@dataclass(frozen=True, slots=True)
class StatedCamera:
    """A calibration as in sensor_msgs/CameraInfo: of the whole sensor, from which a region is cut and then binned."""

    sensor: Camera
    region: tuple[int, int, int, int] | None = None  # Left, top, width, height
    binning: tuple[int, int] = (1, 1)

    def image_camera(self) -> Camera:
        """The camera of the images. Raises ValueError if the binning leaves no pixel."""
        camera = self.sensor
        if self.region is not None:
            left, top, width, height = self.region
            camera = replace(camera, width=width, height=height, cx=camera.cx - left, cy=camera.cy - top)
        if self.binning == (1, 1):
            return camera
        across, down = self.binning
        # Cameras bin whole blocks and cut off the rest at the right and the bottom.
        binned = camera.width // across, camera.height // down
        if min(binned) < 1:
            raise ValueError(f"binning {across} x {down} of {camera.width} x {camera.height} px")
        return replace(camera, width=binned[0] * across, height=binned[1] * down).resize(*binned)


@dataclass(frozen=True, slots=True)
class MatrixCheck:
    """What is wrong with a camera matrix; nothing if `note` is empty."""

    note: str = ""
    repaired: Camera | None = None  # The camera of the images, if the evidence for another one is clear
    is_estimate: bool = False  # Whether only the principal point gives the scale of `repaired`


def check_matrix(stated: StatedCamera, source: str, image_size: tuple[int, int] | None = None) -> MatrixCheck:
    """Repairs or names a matrix whose principal point is far from the centre. `image_size` is that of the photos."""
    offset = _least_offset(stated)
    if offset <= _FAR:
        return MatrixCheck()
    sensor = stated.sensor
    fault = describe_principal_point(sensor, source)
    limit = min(_FAR, offset / _NEARER)

    readings = [(what, other) for what, other in _other_readings(stated) if _least_offset(other) <= limit]
    if len(readings) == 1:
        what, other = readings[0]
        return MatrixCheck(f"{fault}: the matrix is taken as that of {what}", other.image_camera())
    named = MatrixCheck(f"{fault}: check that the calibration belongs to this image size")
    # A region can lie anywhere, so its principal point shows no scale.
    if readings or stated.region is not None:
        return named

    if image_size is not None:
        unscaled = replace(sensor, width=image_size[0], height=image_size[1])
        if _offset(unscaled) <= limit:
            what = f"the images, which have {unscaled.width} x {unscaled.height} px"
            return MatrixCheck(f"{fault}: the matrix is taken as that of {what}", unscaled)

    for scale in (*_SIMPLE_RATIOS, *(1.0 / ratio for ratio in _SIMPLE_RATIOS)):
        scaled = sensor.scale_matrix(scale, scale)
        if _offset(scaled) <= _NEAR:
            size = f"{sensor.width / scale:.0f} x {sensor.height / scale:.0f} px"
            note = f"{fault}: the matrix is taken as that of images of about {size}; check the image size"
            return MatrixCheck(note, replace(stated, sensor=scaled).image_camera(), is_estimate=True)
    return named


def is_far_from_centre(camera: Camera) -> bool:
    """Whether the principal point is farther from the centre than lenses have it."""
    return _offset(camera) > _FAR


def describe_principal_point(camera: Camera, source: str) -> str:
    """The start of a note on a principal point that is far from the centre."""
    return (
        f"the principal point ({camera.cx:.0f}, {camera.cy:.0f}) in {source} is far from the centre of "
        f"{camera.width} x {camera.height} px"
    )


def _offset(camera: Camera) -> float:
    """Distance of the principal point from the centre, as the larger share of width and height."""
    return max(abs((camera.cx + 0.5) / camera.width - 0.5), abs((camera.cy + 0.5) / camera.height - 0.5))


def _least_offset(stated: StatedCamera) -> float:
    """The offset from the centre of the images, or of the sensor if that is less."""
    in_images = _offset(stated.image_camera())
    if stated.region is None:
        return in_images
    left, top, width, height = stated.region
    # Some drivers state the size of the region in place of the sensor's.
    is_sensor_size = left + width <= stated.sensor.width and top + height <= stated.sensor.height
    return min(in_images, _offset(stated.sensor)) if is_sensor_size else in_images


def _other_readings(stated: StatedCamera) -> Iterator[tuple[str, StatedCamera]]:
    """The calibration, if its matrix already includes the binning, the region of interest, or both."""
    matrices = {"the region of interest": stated.sensor}
    if stated.binning != (1, 1):
        unbinned = stated.sensor.scale_matrix(*stated.binning)
        yield "the binned images", replace(stated, sensor=unbinned)
        matrices["the binned region of interest"] = unbinned
    if stated.region is not None and any(stated.region[:2]):
        left, top = stated.region[:2]
        for what, camera in matrices.items():
            yield what, replace(stated, sensor=replace(camera, cx=camera.cx + left, cy=camera.cy + top))
