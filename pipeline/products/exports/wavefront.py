"""The mesh as a Wavefront .obj file, with its materials and textures beside it."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np

from epitransfer.pipeline.core.geometry.arrays import AnyArray
from epitransfer.pipeline.core.workers.work import Work
from epitransfer.pipeline.products.exports.file_names import portable_stem
from epitransfer.pipeline.products.exports.formats import MATERIAL_FILE
from epitransfer.pipeline.products.exports.gltf import UNSEEN_NAME, ModelFrame, describe_mesh
from epitransfer.pipeline.products.meshes.model import MeshModel
from epitransfer.pipeline.quality.verdict import Judgement


def write_obj(model: MeshModel, path: Path, name: str, work: Work, verdict: Judgement | None = None) -> None:  # noqa: ARG001
    """Writes the files with z up, as other mapping programs do. The georeference is in comments."""
    frame = ModelFrame.around(model.transform, model.transform.crs_from_enu(model.box.mean(axis=0)), np.eye(3))
    digits = max(3 - int(np.floor(np.log10(model.site.voxel_m))), 0)
    name = portable_stem(name)
    materials, count = {}, 0
    with path.open("w", encoding="utf-8", newline="\n") as file:
        facts = frame.describe() | describe_mesh(model, verdict)
        file.writelines(f"# {key}: {json.dumps(value)}\n" for key, value in facts.items())
        file.write(f"mtllib {name}{MATERIAL_FILE.suffix}\n")
        for number, part in enumerate(frame.convert(model)):
            kind = "texture" if part.is_seen else UNSEEN_NAME
            material = kind if part.is_grey else f"{kind}_{number}"
            MATERIAL_FILE.beside(path).with_suffix(f".{material}.jpg").write_bytes(part.texture)
            materials[material] = f"newmtl {material}\nKd 1 1 1\nKs 0 0 0\nillum 1\nmap_Kd {name}.{material}.jpg\n"
            file.write(_format_rows("v" + f" %.{digits}f" * 3, part.mesh.vertices))
            file.write(_format_rows("vt %.6f %.6f", part.places * (1.0, -1.0) + (0.0, 1.0)))
            file.write(f"usemtl {material}\n")
            file.write(_format_rows("f %d/%d %d/%d %d/%d", np.repeat(part.mesh.triangles + count + 1, 2, axis=1)))
            count += len(part.places)
    MATERIAL_FILE.beside(path).write_bytes("\n".join(materials.values()).encode())


def _format_rows(pattern: str, rows: AnyArray) -> str:
    return f"{pattern}\n" * len(rows) % tuple(rows.ravel().tolist())
