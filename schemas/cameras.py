"""One row per camera, before and after refinement."""

import pyarrow as pa

from epitransfer.schemas.columns import Column, TableSchema, count, float64, text

_COLUMNS = (
    text("camera_id", "Name of the camera, unique in the run."),
    text("model", "pinhole, brown (OpenCV k1 k2 p1 p2 k3 [k4 k5 k6]) or fisheye (OpenCV k1..k4)."),
    count("width", "Image width in pixels."),
    count("height", "Image height in pixels."),
    float64("fx", "px", "Focal length along the rows.", frame="image"),
    float64("fy", "px", "Focal length along the columns.", frame="image"),
    float64("cx", "px", "Principal point, column; pixel (0, 0) is the centre of the top-left pixel.", frame="image"),
    float64("cy", "px", "Principal point, row.", frame="image"),
    Column("distortion", pa.list_(pa.float64()), "Distortion coefficients in OpenCV's order; empty for none.", "1"),
    float64("readout_s", "s", "Time from the exposure of the first image row to that of the last; 0: all at once."),
    text("source", "Source of the intrinsics: calibration file, DewarpData, calibrated focal length, or EXIF."),
    float64("sigma_focal", "1", "One sigma of the focal length, as a share."),
    float64("sigma_aspect", "1", "One sigma of fy / fx."),
    float64("sigma_centre_px", "px", "One sigma of the principal point, per axis."),
    float64("sigma_distortion_px", "px", "One sigma of the distortion at the corner of the image."),
    float64("sigma_readout_s", "s", "One sigma of readout_s."),
)

CAMERAS = TableSchema(
    "cameras",
    2,
    "Cameras that took the images: model, size and intrinsics, with their source.",
    _COLUMNS,
)

REFINED_CAMERAS = TableSchema(
    "refined_cameras",
    4,
    "The cameras as refined with the matches, which depths and points use.",
    (
        *_COLUMNS,
        Column(
            "lens_errors",
            pa.list_(pa.float64(), 60),
            "Row-major 10x6: how six independent errors of one sigma change the relative focal length, fy / fx, cx, cy "
            "(px), k1, k2, k3, p1, p2 and readout_s. All cameras of a flight have the same six errors.",
            "1, px, s",
        ),
        Column(
            "lens_covariance",
            pa.list_(pa.float64(), 100),
            "Row-major 10x10 covariance of these ten lens parameters.",
            "1, px, s",
        ),
        Column(
            "residual_distortion",
            pa.list_(pa.float64()),
            "16 terms for what the lens model leaves, each as its root mean square shift in half image diagonals; "
            "empty or null if the flight shows none.",
            "1",
            nullable=True,
        ),
    ),
)
