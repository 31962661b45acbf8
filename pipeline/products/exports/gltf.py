"""The mesh as binary glTF 2.0 (.glb), and what all its formats say about it."""

from __future__ import annotations

import json
import math
import shutil
import struct
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any

import numpy as np

from epitransfer.pipeline.core.errors import UsageError
from epitransfer.pipeline.core.geodesy.crs import CrsTransform, FrameTransform
from epitransfer.pipeline.core.geodesy.units import metres_per_unit
from epitransfer.pipeline.core.geometry.arrays import AnyArray, Floats
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.meshes.model import MeshModel
from epitransfer.pipeline.products.meshes.triangles import Mesh, MeshPart
from epitransfer.pipeline.products.rasters.grid import round_up
from epitransfer.pipeline.quality.verdict import Judgement, verdict_fields

Y_UP = np.array([[1.0, 0.0, 0.0], [0.0, 0.0, 1.0], [0.0, -1.0, 0.0]])
"""From east, north and up to the axes of glTF."""
UNSEEN_NAME = "unseen"
"""The material of what no photo shows."""

# The format counts bytes in 32 bits; the rest is for the JSON.
_MOST_BYTES = 4_000_000_000
# Constants of glTF.
_COMPONENT_TYPES = {"float32": 5126, "uint32": 5125}
_VERTEX_BUFFER, _INDEX_BUFFER, _LINEAR, _MIPMAPS, _CLAMP = 34962, 34963, 9729, 9987, 33071
_UNLIT = "KHR_materials_unlit"
# A camera looks down on the subject at this angle, from so many of its radii, with this field of view.
_LOOK_RAD, _LOOK_RADII, _FIELD_RAD = 0.35, 3.0, 0.6


@dataclass(frozen=True, slots=True)
class ModelFrame:
    """The coordinates in a file: metres along the axes of the CRS, from an origin in the middle of the site."""

    transform: FrameTransform
    origin: Floats  # (3,) in the CRS
    model_from_crs: Floats  # (3, 3), after the origin is subtracted

    @classmethod
    def around(cls, transform: FrameTransform, middle: Floats, axes: Floats) -> ModelFrame:
        """`middle` is in the CRS; `axes` (3, 3) turn east, north and up."""
        # In a CRS with southing and westing, the site would be a mirror image.
        hand = np.sign(np.linalg.det(transform.jacobian(np.zeros(3))))
        # Heights stay as they are: 32 bits hold them as well in the mesh as in a GeoTIFF.
        origin = np.array([*np.round(middle[:2]), 0.0])
        return cls(transform, origin, axes * (1.0, hand, 1.0) * metres_per_unit(transform.crs) + 0.0)

    def convert(self, model: MeshModel) -> Iterator[MeshPart]:
        """All parts of a mesh in these coordinates."""
        for part in (part for tile in model.tiles for part in tile.parts()):
            vertices = (self.transform.crs_from_enu(part.mesh.vertices) - self.origin) @ self.model_from_crs.T
            yield replace(part, mesh=Mesh(vertices, part.mesh.triangles))

    def describe(self) -> dict[str, object]:
        """The georeference, for JSON."""
        matrix, transform = np.eye(4), self.transform
        matrix[:3] = np.column_stack([np.linalg.inv(self.model_from_crs) + 0.0, self.origin])
        found: dict[str, object] = {
            "crs": transform.crs.to_wkt("WKT2_2019"), "origin": self.origin.tolist(), "crs_from_model": matrix.tolist(),
        }  # fmt: skip
        if isinstance(transform, CrsTransform):
            frame, (x, y, _) = transform.frame, self.origin
            longitude, latitude, _ = transform.operation.apply(x, y, frame.height_m, frame.epoch, inverse=True)
            found |= {"latitude_deg": round(float(latitude), 9), "longitude_deg": round(float(longitude), 9)}
        return found


def describe_mesh(model: MeshModel, verdict: Judgement | None) -> dict[str, object]:
    """Its resolution and how far to trust it, for JSON."""
    return {
        "max_error_m": math.ceil(1000.0 * max(tile.error_m for tile in model.tiles)) / 1000.0,
        "cell_m": round(model.site.voxel_m, 6),
        "finest_cell_m": round(model.site.finest_m, 6),
        "texel_m": round(model.texel_m, 6),
        "unseen_share": round(model.unseen_share, 4),
        **verdict_fields(verdict),
    }


def write_gltf(model: MeshModel, path: Path, name: str, work: Work, verdict: Judgement | None = None) -> None:  # noqa: ARG001
    """Writes one file with y up. All writers of the mesh take `name`, the stem that the file will have."""
    frame = ModelFrame.around(model.transform, model.transform.crs_from_enu(model.box.mean(axis=0)), Y_UP)
    with TemporaryFile(dir=work.scratch) as stream:
        gltf = Gltf(stream, model.site.voxel_m)
        for part in frame.convert(model):
            gltf.add(part)
        gltf.write(path, frame.describe() | describe_mesh(model, verdict) | _describe_subject(model, frame))


def _describe_subject(model: MeshModel, frame: ModelFrame) -> dict[str, Any]:
    """The ball around the subject in the coordinates of the file; nothing if the mesh has none, or is cut beside it."""
    subject, (low, high) = model.site.subject, model.box
    if subject is None or not np.all((low[:2] < subject.centre[:2]) & (subject.centre[:2] < high[:2])):
        return {}
    centre = frame.model_from_crs @ (model.transform.crs_from_enu(subject.centre) - frame.origin)
    return {"subject": {"centre": centre.round(3).tolist(), "radius_m": round(subject.radius_m, 3)}}


def _aim_camera(nodes: list[object], subject: Mapping[str, Any], extras: Mapping[str, object]) -> dict[str, object]:
    """The parts of a document with a camera that looks at the subject from the south."""
    sine, cosine, distance_m = math.sin(_LOOK_RAD), math.cos(_LOOK_RAD), _LOOK_RADII * subject["radius_m"]
    place = np.add(subject["centre"], (0.0, distance_m * sine, distance_m * cosine))
    turn = [-math.sin(_LOOK_RAD / 2.0), 0.0, 0.0, math.cos(_LOOK_RAD / 2.0)]
    return {
        "cameras": [{"type": "perspective", "perspective": {"yfov": _FIELD_RAD, "znear": 0.01 * distance_m}}],
        "nodes": [*nodes, {"name": "camera", "camera": 0, "translation": place.tolist(), "rotation": turn}],
        "scenes": [{"nodes": [0, len(nodes)], "extras": extras}],
    }


class Gltf:
    """One mesh of many parts. Their data wait in a file, because the JSON that lists them comes first."""

    def __init__(self, stream: IO[bytes], cell_m: float) -> None:
        self._stream, self._cell_m = stream, cell_m
        self._lists: dict[str, list[dict[str, Any]]] = defaultdict(list)
        self._primitives: list[dict[str, Any]] = []

    def add(self, part: MeshPart) -> None:
        """Takes a part in the coordinates of the file."""
        positions = part.mesh.vertices.astype(np.float32)
        box = {"min": positions.min(axis=0).tolist(), "max": positions.max(axis=0).tolist()}
        attributes = {
            "POSITION": self._accessor(positions, "VEC3", _VERTEX_BUFFER, **box),
            "TEXCOORD_0": self._accessor(part.places, "VEC2", _VERTEX_BUFFER),
        }
        indices = self._accessor(part.mesh.triangles.astype(np.uint32).ravel(), "SCALAR", _INDEX_BUFFER)
        image = self._append("images", bufferView=self._view(part.texture), mimeType="image/jpeg")
        texture = {"index": self._append("textures", source=image, sampler=0)}
        # The photos hold the light already.
        material = self._append(
            "materials", name=f"texture_{image}" if part.is_seen else UNSEEN_NAME, doubleSided=True,
            pbrMetallicRoughness={"baseColorTexture": texture, "metallicFactor": 0.0}, extensions={_UNLIT: {}},
        )  # fmt: skip
        self._primitives.append({"attributes": attributes, "indices": indices, "material": material})
        if self._stream.tell() > _MOST_BYTES:
            raise UsageError(
                "E-EXPORT-08", "the mesh would be too large", found=f"cells of {self._cell_m:.3g} m",
                expected="a file below 4 GB", hint=f"--cell {round_up(2.0 * self._cell_m):g} or more",
            )  # fmt: skip

    def write(self, path: Path, extras: Mapping[str, object]) -> None:
        """Writes the file."""
        size = self._stream.tell()
        document: dict[str, Any] = {
            # Some programs keep the extras of the asset, others those of the scene.
            "asset": {"version": "2.0", "generator": "EpiTransfer", "extras": extras},
            "scenes": [{"nodes": [0], "extras": extras}], "scene": 0, "nodes": [{"name": "surface", "mesh": 0}],
            "meshes": [{"primitives": self._primitives}], "buffers": [{"byteLength": size}], "extensionsUsed": [_UNLIT],
            "samplers": [{"magFilter": _LINEAR, "minFilter": _MIPMAPS, "wrapS": _CLAMP, "wrapT": _CLAMP}],
            **self._lists,
        }  # fmt: skip
        if isinstance(subject := extras.get("subject"), dict):
            document |= _aim_camera(document["nodes"], subject, extras)
        text = json.dumps(document, separators=(",", ":")).encode()
        text += b" " * (-len(text) % 4)
        self._stream.seek(0)
        with path.open("wb") as file:
            file.write(struct.pack("<4sIII4s", b"glTF", 2, 28 + len(text) + size, len(text), b"JSON") + text)
            file.write(struct.pack("<I4s", size, b"BIN"))
            shutil.copyfileobj(self._stream, file)

    def _accessor(self, values: AnyArray, kind: str, target: int, **more: object) -> int:
        view, component = self._view(values.tobytes(), target=target), _COMPONENT_TYPES[values.dtype.name]
        return self._append("accessors", bufferView=view, componentType=component, count=len(values), type=kind, **more)

    def _view(self, data: bytes, **more: object) -> int:
        start = self._stream.tell()
        self._stream.write(data + bytes(-len(data) % 4))
        return self._append("bufferViews", buffer=0, byteOffset=start, byteLength=len(data), **more)

    def _append(self, name: str, /, **entry: object) -> int:
        self._lists[name].append(entry)
        return len(self._lists[name]) - 1
