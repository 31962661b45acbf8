"""The tables of a run folder: columns with type, unit, frame and meaning."""

from schemas._columns import SchemaError as SchemaError
from schemas._columns import TableSchema as TableSchema
from schemas.cameras import CAMERAS as CAMERAS
from schemas.cameras import REFINED_CAMERAS as REFINED_CAMERAS
from schemas.changes import CHANGES as CHANGES
from schemas.clocks import CLOCKS as CLOCKS
from schemas.depths import DEPTHS as DEPTHS
from schemas.depths import FURTHER_DEPTHS as FURTHER_DEPTHS
from schemas.features import FEATURES as FEATURES
from schemas.frames import FRAMES as FRAMES
from schemas.ghosts import GHOSTS as GHOSTS
from schemas.matches import MATCHES as MATCHES
from schemas.observations import OBSERVATIONS as OBSERVATIONS
from schemas.orientation import FIRST_CAMERAS as FIRST_CAMERAS
from schemas.orientation import FIRST_POSES as FIRST_POSES
from schemas.orientation import OVERLAPS as OVERLAPS
from schemas.orientation import TIE_MATCHES as TIE_MATCHES
from schemas.orientation import TIE_POINTS as TIE_POINTS
from schemas.pairs import PAIRS as PAIRS
from schemas.points import POINTS as POINTS
from schemas.pose_covariances import POSE_COVARIANCES as POSE_COVARIANCES
from schemas.poses import POSES as POSES
from schemas.relative_poses import RELATIVE_POSES as RELATIVE_POSES
from schemas.scores import SCORES as SCORES
from schemas.tracks import TRACKS as TRACKS

TABLES: dict[str, TableSchema] = {
    schema.name: schema
    for schema in (
        CAMERAS,
        FRAMES,
        TRACKS,
        CLOCKS,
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
        SCORES,
    )
}
