"""The tables of a run folder: columns with type, unit, frame and meaning."""

from epitransfer.schemas.cameras import CAMERAS as CAMERAS
from epitransfer.schemas.cameras import REFINED_CAMERAS as REFINED_CAMERAS
from epitransfer.schemas.changes import CHANGES as CHANGES
from epitransfer.schemas.clocks import CLOCKS as CLOCKS
from epitransfer.schemas.columns import SchemaError as SchemaError
from epitransfer.schemas.columns import TableSchema as TableSchema
from epitransfer.schemas.curves import SENSITIVITY as SENSITIVITY
from epitransfer.schemas.depths import DEPTHS as DEPTHS
from epitransfer.schemas.depths import FURTHER_DEPTHS as FURTHER_DEPTHS
from epitransfer.schemas.features import FEATURES as FEATURES
from epitransfer.schemas.frames import FRAMES as FRAMES
from epitransfer.schemas.ghosts import GHOSTS as GHOSTS
from epitransfer.schemas.matches import MATCHES as MATCHES
from epitransfer.schemas.observations import OBSERVATIONS as OBSERVATIONS
from epitransfer.schemas.orientation import FIRST_CAMERAS as FIRST_CAMERAS
from epitransfer.schemas.orientation import FIRST_POSES as FIRST_POSES
from epitransfer.schemas.orientation import OVERLAPS as OVERLAPS
from epitransfer.schemas.orientation import TIE_MATCHES as TIE_MATCHES
from epitransfer.schemas.orientation import TIE_POINTS as TIE_POINTS
from epitransfer.schemas.pairs import PAIRS as PAIRS
from epitransfer.schemas.points import POINTS as POINTS
from epitransfer.schemas.pose_covariances import POSE_COVARIANCES as POSE_COVARIANCES
from epitransfer.schemas.poses import POSES as POSES
from epitransfer.schemas.relative_poses import RELATIVE_POSES as RELATIVE_POSES
from epitransfer.schemas.scores import COMMON_SCORES as COMMON_SCORES
from epitransfer.schemas.scores import PIXELS as PIXELS
from epitransfer.schemas.scores import SCORES as SCORES
from epitransfer.schemas.timeline import TIMELINE as TIMELINE
from epitransfer.schemas.tracks import TRACKS as TRACKS

TABLES: dict[str, TableSchema] = {
    schema.name: schema
    for schema in (
        CAMERAS,
        FRAMES,
        TRACKS,
        CLOCKS,
        TIMELINE,
        FIRST_CAMERAS,
        FIRST_POSES,
        OVERLAPS,
        TIE_MATCHES,
        TIE_POINTS,
        PAIRS,
        MATCHES,
        FEATURES,
        RELATIVE_POSES,
        POSES,
        POSE_COVARIANCES,
        REFINED_CAMERAS,
        DEPTHS,
        FURTHER_DEPTHS,
        POINTS,
        OBSERVATIONS,
        GHOSTS,
        PIXELS,
    )
}
