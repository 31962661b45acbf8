"""The user's matcher: how it is found and loaded, what becomes of its matches, and the examples of the manual."""

import json
import shutil
import sys
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pandas as pd
import pytest

from epitransfer.pipeline.core.errors import MissingDependencyError, ResourceError, UsageError
from epitransfer.pipeline.core.files.digests import digest_file
from epitransfer.pipeline.core.files.storage import follow_move
from epitransfer.pipeline.core.flight import ImageFile
from epitransfer.pipeline.core.geometry.epipolar import EpipolarTolerance
from epitransfer.pipeline.core.geometry.poses import relative_pose
from epitransfer.pipeline.match.matcher import PairImage, SearchLimits
from epitransfer.pipeline.match.pair_matching import match_pair
from epitransfer.pipeline.match.user_function import UserFunction
from epitransfer.pipeline.match.user_matcher import UserMatcher
from epitransfer.stages.engine.config import parse_overrides
from epitransfer.stages.engine.registry import CONFIG_MODELS
from epitransfer.stages.engine.workflow import resolve_workflow
from tests.support.flights import epitransfer, outputs
from tests.support.manual import DOCS, read_examples
from tests.support.real_data import optional
from tests.support.scenes.plane_photos import PLANE_CAMERA, plane_photos

CAMERA = PLANE_CAMERA.resize(480, 360)
SECTION, STORED, NETWORK = (text for _, text in read_examples(DOCS / "own_matcher.md"))


@pytest.fixture(scope="module")
def photos():
    return plane_photos(np.random.default_rng(3), (CAMERA, CAMERA))


def match_photos(photos, folder, source, most=8192):
    (folder / "mine.py").write_text(source)
    cv2.imwrite(str(folder / "a.png"), np.full((360, 480, 3), (10, 20, 200), np.uint8))
    file = ImageFile(str(folder / "a.png"), digest_file(folder / "a.png"))
    ref, src = (PairImage(CAMERA, image, name=name, file=file) for image, name in zip(photos.images, "ab", strict=True))
    matcher = UserMatcher(UserFunction(folder, "mine", "match"), digest_file(folder / "mine.py"), most)
    limits = SearchLimits(EpipolarTolerance(4.0, 0.5, 1.0), 1.5, 1600)
    return match_pair(matcher, ref, src, relative_pose(*photos.poses), limits)


def transfer_over_ground(photos, ref_px):
    ref, src = photos.poses
    rays = np.column_stack([ref_px, np.ones(len(ref_px))]) @ np.linalg.inv(CAMERA.calibration_matrix).T @ ref.rotation.T
    in_src = (ref.centre - rays * ref.centre[2] / rays[:, 2:] - src.centre) @ src.rotation @ CAMERA.calibration_matrix.T
    return in_src[:, :2] / in_src[:, 2:]


def test_rough_matches_are_refined_and_wrong_ones_are_refused(photos, tmp_path):
    rng = np.random.default_rng(0)
    ref_px = rng.uniform(20, (460, 340), (900, 2))
    src_px = transfer_over_ground(photos, ref_px) + rng.uniform(-0.9, 0.9, ref_px.shape)
    src_px[:150] = rng.uniform(20, (460, 340), (150, 2))
    src_px[150:160] = np.nan
    np.savez(tmp_path / "matches.npz", **{"b~a": np.array([src_px, ref_px])})
    found = match_photos(photos, tmp_path, STORED)
    found = found.take(found.inlier)
    errors_px = found.src_px - transfer_over_ground(photos, found.ref_px)
    assert len(found) > 0.8 * np.count_nonzero(CAMERA.contains(src_px[150:]))
    assert np.abs(errors_px).max() < 0.6
    assert 0.3 < np.median(np.abs(errors_px) / np.sqrt(found.covariance_px2[:, ::2])) < 1.2
    assert 90 < len(match_photos(photos, tmp_path, STORED, most=100)) <= 100

    np.savez(tmp_path / "matches.npz")
    assert len(match_photos(photos, tmp_path, STORED)) == 0


@pytest.mark.parametrize(
    ("source", "kind", "words"),
    [
        ("def match(a, b):\n    return {}['x']", UsageError, r"failed on the pair a~b\n.*mine.py, line 2\n.*KeyError"),
        ("def match(a, b):\n    raise SystemExit(0)", UsageError, "failed on the pair a~b"),
        ("def match(a, b):\n    raise RuntimeError('CUDA out of memory')", ResourceError, "a~b"),
        ("def match(a, b):\n    pass", UsageError, "a~b\n.*NoneType"),
        ("def match(a, b):\n    return [[1, 2]], []", UsageError, r"\(1, 2\), \(0,\)"),
        ("def match(a, b):\n    return [[1, 2]], [[1, 2]], [0.9]", UsageError, "3 arrays"),
        ("def find(a, b):\n    pass", UsageError, "(?s)cannot be loaded.*no attribute 'match'"),
        ("import no_such_package", UsageError, "(?s)line 1.*No module named 'no_such_package'"),
        ("def match(a, b)", UsageError, "(?s)cannot be loaded.*SyntaxError.*line 1"),
    ],
)
def test_a_fault_of_the_matcher_is_named(photos, tmp_path, source, kind, words):
    with pytest.raises(kind, match=words):
        match_photos(photos, tmp_path, source)


def test_the_function_gets_the_photos_in_rgb_and_prints_beside_the_log(photos, tmp_path, capsys):
    match_photos(
        photos, tmp_path, "def match(a, b):\n    print(a.name, b.name, a.image.dtype, a.image[0, 0])\n    return [], []"
    )
    assert capsys.readouterr()[:] == ("", "a b uint8 [200  20  10]\n")


def test_its_files_are_found_without_an_import_and_an_edit_reaches_a_running_process(tmp_path):
    (tmp_path / "lab").mkdir()
    (tmp_path / "numpy").mkdir()
    (tmp_path / "numpy/setup.py").touch()
    (tmp_path / "lab/mine.py").write_text(
        "import numpy, near\ndef match():\n    import later\n    return near.A, later.B"
    )
    for name, text in {"near": "A = 1", "later": "B = 1", "unrelated": ""}.items():
        (tmp_path / f"{name}.py").write_text(text)
    user = UserFunction.parse(f"{tmp_path}/lab.mine:match")
    assert [file.stem for file in user.list_files()] == ["mine", "later", "near"]
    assert "lab" not in sys.modules
    for value in (1, 2):
        (tmp_path / "near.py").write_text(f"A = {value}")
        function = user.load(str(value))
        with user.running():
            assert function() == (value, 1)
    assert str(tmp_path) not in sys.path
    assert [file.name for file in replace(user, module="shlex").list_files()] == ["shlex.py"]
    with pytest.raises(MissingDependencyError, match=r"put absent\.py beside the workflow file"):
        replace(user, module="absent").list_files()


def test_the_module_beside_the_workflow_is_found_from_any_folder(tmp_path):
    (tmp_path / "mine.py").touch()
    (tmp_path / "flight.toml").write_text("[match]")

    def resolve(matcher):
        by_hand = parse_overrides([f"match.matcher={matcher}"], CONFIG_MODELS)
        return resolve_workflow(tmp_path / "flight.toml", [("command line", by_hand)]).sections["match"]

    for typed in ("mine:match", "mine.py:match", f"{tmp_path}/mine:match"):
        assert resolve(typed).source_files() == [tmp_path.resolve() / "mine.py"]
        assert resolve(typed).model_dump()["matcher"] == "mine:match"
    assert resolve("SIFT").matcher == "sift"
    for typed in ("mine", "mine.match", "mine:", ":match", "my-file:match", "__main__:match", "3"):
        with pytest.raises(UsageError, match="module:function"):
            resolve(typed)


def test_the_copy_of_a_project_has_its_own_module(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    for project in (old, new):
        (project / "run").mkdir(parents=True)
        (project / "flight.toml").touch()
        (project / "mine.py").touch()
    places = {"old_root": str(old / "run"), "witness": str(old / "flight.toml")}
    assert follow_move(f"{old}/mine:match", new_root=new / "run", **places) == f"{new}/mine:match"
    assert follow_move(f"{old}/mine:match", new_root=tmp_path / "run", **places) == f"{old}/mine:match"


def write_project(flight, folder, section):
    shutil.copytree(flight / "photos", folder / "photos")
    stages = "[pair]\n[refine]\n[depth]\n[fuse]\n[report]\n"
    (folder / "flight.toml").write_text(f'[ingest]\nphotos = "photos"\n{stages}{section}')
    return folder / "flight.toml"


def store_matches(run, file, step=1):
    """The inliers of a run in whole pixels, as a detector without a subpixel fit would give them."""
    table = pd.read_parquet(run / "matches").query("inlier")[::step]
    columns = (["ref_u", "ref_v"], ["src_u", "src_v"])
    np.savez(file, **{pair: np.rint([rows[names] for names in columns]) for pair, rows in table.groupby("pair_id")})


def assert_same_ground(run, other):
    own, ours = (
        pd.read_parquet(folder / "depths").query("kept and method == 'epitransfer'") for folder in (run, other)
    )
    cells = [table.groupby(["frame_id", table.u // 12, table.v // 12]).depth_m.median() for table in (own, ours)]
    ratios = (cells[0] / cells[1]).dropna()
    assert len(ratios) > 300
    assert np.median(abs(ratios - 1)) < 0.02


@pytest.mark.costly
def test_stored_matches_map_a_flight_and_only_match_imports_them(small_flight, tmp_path):
    project = tmp_path / "secret project"
    workflow = write_project(small_flight, project, SECTION)
    ours = tmp_path / "ours"
    run = tmp_path / "run"

    def call(*words, code=0):
        done = epitransfer(*words)
        assert done.returncode == code, done.stderr
        return done

    assert "put stored.py beside" in call("run", "--out", ours, workflow, "--jobs", 1, code=7).stderr
    (project / "stored.py").write_text(f"{STORED}\nPath(__file__).with_name('imported').touch()\n")
    np.savez(project / "matches.npz")
    hint = call("run", "--out", ours, "--jobs", 1, code=5).stderr.split("--set ")[-1].split()[0]
    call("run", "--out", ours, "--jobs", 1, "--set", hint)
    store_matches(ours, project / "matches.npz")
    call("run", workflow, "--out", run, "--jobs", 1)
    assert set(pd.read_parquet(run / "matches").matcher) == {"stored:match"}
    assert_same_ground(run, ours)
    compared = json.loads(call("status", ours, run, "--json").stdout)["runs"]
    assert [one["settings"] for one in compared] == [{"match.matcher": "track"}, {"match.matcher": "stored:match"}]
    for file in (run / "report/index.html", *(run / "points").iterdir()):
        assert b"secret project" not in file.read_bytes()

    (project / "imported").unlink()
    del sys.modules["stored"]
    pair = pd.read_parquet(run / "matches").pair_id[0]
    call("clean", run, "--intermediate")
    call("report", run, "--jobs", 1)
    call("export", run, "--product", "pair", "--pair", pair, "--to", tmp_path / "pair.png", "--jobs", 1)
    call("status", run, "--check")
    (project / "stored.py").rename(project / "away")
    call("export", run, "--to", tmp_path / "a.parquet", "--jobs", 1)
    assert "stored" not in sys.modules
    assert not (project / "imported").exists()

    (project / "stored.py").write_text(f"{STORED}\nmatch = lambda ref, src: 1 / 0\n")
    call("export", run, "--to", tmp_path / "b.parquet", code=9)
    assert f"failed on the pair {pair}" in call("run", "--out", run, "--jobs", 1, code=2).stderr
    (project / "away").replace(project / "stored.py")
    call("status", run, "--check")
    store_matches(ours, project / "matches.npz", step=2)
    assert "reused" not in call("run", "--out", run, "--to", "match", "--jobs", 1).stderr
    assert len(pd.read_parquet(run / "matches")) < 0.6 * pd.read_parquet(ours / "matches").inlier.sum()


@pytest.mark.slow
def test_workers_and_a_cluster_give_the_same_bytes_and_the_same_error(small_flight, tmp_path):
    distributed = pytest.importorskip("distributed")
    workflow = write_project(small_flight, tmp_path, SECTION)
    epitransfer("run", workflow, "--out", tmp_path / "ours", "--to", "match", "--set", "match.matcher=track")
    store_matches(tmp_path / "ours", tmp_path / "matches.npz")
    with distributed.LocalCluster(n_workers=1, threads_per_worker=2, dashboard_address=None) as cluster:
        ways = [("--jobs", 1), ("--jobs", 2), ("--scheduler", cluster.scheduler_address)]
        runs = [tmp_path / f"run{number}" for number in range(3)]
        (tmp_path / "stored.py").write_text(STORED)
        for run, way in zip(runs, ways, strict=True):
            assert epitransfer("run", workflow, "--out", run, "--to", "match", *way).returncode == 0
            assert outputs(run) == outputs(runs[0])
        (tmp_path / "stored.py").write_text("class Own(Exception): pass\ndef match(a, b): raise Own(lambda: 0)")
        for run, way in zip(runs, ways, strict=True):
            done = epitransfer("match", run, *way)
            assert done.returncode == 2
            assert "stored:match failed on the pair DJI_" in done.stderr


@pytest.mark.real
@pytest.mark.large
def test_the_network_of_the_manual_maps_a_flight(small_flight, tmp_path: Path, shared):
    torch = pytest.importorskip("torch")
    safetensors = pytest.importorskip("safetensors.torch")
    torch.save(safetensors.load_file(optional(shared / "weights/xfeat_kornia.safetensors")), tmp_path / "xfeat.pt")
    (tmp_path / "network.py").write_text(NETWORK)
    workflow = write_project(small_flight, tmp_path, "[match]")
    for name, matcher in (("ours", "track"), ("run", "network:match")):
        options = "--to", "depth", "--jobs", 1, "--set", f"match.matcher={matcher}"
        done = epitransfer("run", workflow, "--out", tmp_path / name, *options)
        assert done.returncode == 0, done.stderr
    assert_same_ground(tmp_path / "run", tmp_path / "ours")


def test_the_examples_are_short():
    assert max(len(text.splitlines()) for text in (STORED, NETWORK)) < 20
