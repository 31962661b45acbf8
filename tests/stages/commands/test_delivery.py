"""Each way to deliver, in each state of a run: its exit code, and whether files leave."""

import inspect
import json
import shutil
from functools import partial

import numpy as np
import pandas as pd
import pypdfium2
import pytest
import rasterio
import shapely

import epitransfer as package
from epitransfer.stages.commands.app import COMMANDS
from epitransfer.stages.engine.registry import STAGES
from tests.support.flights import change_manifest, epitransfer, epitransfer_process, tree
from tests.support.season_cards import list_control_rows, write_flight
from tests.support.web_page import write_outline

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::epitransfer.VerdictWarning", "ignore::epitransfer.StaleResultWarning"),
]

WORKFLOW = """
[ingest]
photos = "cards/may"
height_datum = "navd88"
geoid = -33
[pair]
[match]
[refine]
control_points = "list.txt"
[depth]
[fuse]
[export]
folder = "out"
files = [{ to = "points.csv" }]
"""
FIT, DAMAGED, UNFIT, OUT_OF_DATE = 0, 3, 8, 9
# The exit code of a command that only delivers.
STATES = {
    "fit": FIT,
    "unusable": UNFIT,
    "not accepted": UNFIT,
    "input changed": OUT_OF_DATE,
    "setting changed": OUT_OF_DATE,
    "input gone": FIT,
    "tables deleted": FIT,
    "earlier version": FIT,
    "earlier version, input changed": OUT_OF_DATE,
    "input gone, another changed": OUT_OF_DATE,
    "workflow edited": OUT_OF_DATE,
    "comment edited": FIT,
    "earlier stage run with another setting": OUT_OF_DATE,
    "cleaned": FIT,
    "copy": FIT,
    "damaged bytes": DAMAGED,
}
MAIN_STATES = (
    "fit", "unusable", "not accepted", "input changed", "input gone", "earlier version", "workflow edited", "copy",
    "damaged bytes",
)  # fmt: skip


def write_checkpoints(site, flight, east_m=0.0):
    rows = [row.replace("gcp", "CHK-").split(maxsplit=1) for row in list_control_rows(flight)]
    moved = [
        f"{float(x) + east_m:.3f}\t{rest}" if "\t" in rest else f"{float(x) + east_m:.3f} {rest}" for x, rest in rows
    ]
    (site / "list.txt").write_text("\n".join(["EPSG:32617+5703", *moved, ""]))


def map_site(flight, site, workflow=WORKFLOW, east_m=0.0):
    write_flight(site / "cards/may", flight / "photos", count=6)
    write_checkpoints(site, flight, east_m)
    (site / "flight.toml").write_text(workflow)
    (site / "season.toml").write_text(workflow.replace('photos = "cards/may"', ""))
    return epitransfer("run", "flight.toml", "--out", "runs/may", cwd=site)


def make_earlier(manifest):
    for record in manifest["stages"].values():
        record["version"] -= 1


def build_state(flight, state, site):
    limits = "[accept]\nwithin_m = 1e-4" * (state == "not accepted")
    dense = "[dense]\nmax_image_px = 128\n" * (state in MAIN_STATES)
    map_site(flight, site, WORKFLOW + dense + limits, east_m=60.0 * (state == "unusable"))
    run = site / "runs/may"
    shutil.rmtree(site / "out", ignore_errors=True)
    middle = pd.read_parquet(run / "points")[["x", "y"]].median()
    write_outline(site / "pile.geojson", shapely.Point(middle).buffer(8.0))
    if "input changed" in state or "another changed" in state:
        write_checkpoints(site, flight, east_m=0.01)
    if "setting changed" in state:
        epitransfer("configure", run, "--workflow", site / "flight.toml", "--set", "depth.max_range_m=70")
    if "input gone" in state:
        shutil.rmtree(site / "cards/may")
    if "tables deleted" in state:
        shutil.rmtree(run / "matches")
    if "earlier version" in state:
        change_manifest(run, make_earlier)
    change_files(state, site, run)


def change_files(state, site, run):
    if "edited" in state:
        line = "voxel_m = 2.0" if "workflow" in state else "# no setting"
        for file in (site / "flight.toml", site / "season.toml"):
            file.write_text(file.read_text().replace("[fuse]", f"[fuse]\n{line}"))
    if "earlier stage" in state:
        epitransfer("match", run, "--set", "match.spacing_px=30")
    if state == "cleaned":
        epitransfer("clean", run, "--intermediate")
    if state == "copy":
        run.rename(site / "runs/original")
        epitransfer("run", "--out", site / "runs/original", "--set", f"export.folder={site / 'delivered'}")
        shutil.copytree(site / "runs/original", run)
    if state == "damaged bytes":
        for file in (
            file
            for name in ("points", "observations", "dense/points", "dense/depth")
            for file in (run / name).iterdir()
        ):
            with file.open("r+b") as stream:
                stream.seek(file.stat().st_size // 3)
                stream.write(b"\x55" * 64)


@pytest.fixture
def site(state, small_flight, build_once, tmp_path):
    """A copy. Until it reads its own workflow, its run names the inputs of the original."""
    built = build_once(f"delivery of {state}", partial(build_state, small_flight, state))
    site = shutil.copytree(built, tmp_path / "site")
    others = [built, site / "delivered"]
    before = [*map(read_deliveries, others)]
    yield site
    assert [*map(read_deliveries, others)] == before, "a command has changed the files of another run"


def read_deliveries(folder):
    return {name: data for name, data in tree(folder).items() if ".epitransfer" not in name}


def call(words, site, *, strict):
    command = epitransfer_process if words.startswith("season") else epitransfer
    return command(*words.split(), *["--no-strict"] * (not strict), cwd=site).returncode


def call_python(function, site, *, strict):
    try:
        function(site, **({} if strict else {"strict": False}))
    except package.EpiTransferError as error:
        return error.exit_code
    return 0


def open_may(site):
    return package.open_run(site / "runs/may")


# Each with one of the files that it writes.
DELIVERS = {
    "export": (partial(call, "export runs/may --to out/a.ply"), "out/a.ply"),
    "collect": (partial(call, "collect runs/may --to out"), "out/flights.parquet"),
    "sites": (partial(call, "sites runs/may --to out"), "out/may/site/index.html"),
    "volume": (partial(call, "volume runs/may --area pile.geojson --to out/a.csv"), "out/a.verdict.json"),
    "compare": (partial(call, "compare runs/may runs/may --no-site --out out"), "out/changes.json"),
    "Run.export": (
        partial(call_python, lambda site, **more: open_may(site).export(site / "out/a.csv", jobs=1, **more)),
        "out/a.verdict.json",
    ),
    "Run.compare": (
        partial(call_python, lambda site, **more: open_may(site).compare(site / "runs/may", site / "out", **more)),
        "out/changes.json",
    ),
}


def first_frame(site):
    return min(file.stem for file in (site / "runs/may/dense/depth").iterdir())


def measure_in_python(method, *arguments):
    def measure(site, **more):
        found = getattr(open_may(site), method)(*(argument(site) for argument in arguments), **more)
        assert len(found)

    return partial(call_python, measure)


# These give figures, and write no file.
MEASURES = {
    "volume": partial(call, "volume runs/may --area pile.geojson"),
    "Run.points": measure_in_python("points"),
    "Run.sparse_depths": measure_in_python("sparse_depths", first_frame),
    "Run.depth_map": measure_in_python("depth_map", first_frame),
    "Run.volumes": measure_in_python("volumes", lambda site: site / "pile.geojson"),
}
UPDATES = {
    "run": (partial(call, "run flight.toml --out runs/may"), "out/points.verdict.json"),
    "season": (partial(call, "season . --no-sites --jobs 1"), "deliveries/may/points.verdict.json"),
    "epitransfer.run": (
        partial(call_python, lambda site, **more: package.run(site / "flight.toml", out=site / "runs/may", **more)),
        "out/points.verdict.json",
    ),
    "epitransfer.season": (
        partial(call_python, lambda site, **more: package.season(site, sites=False, jobs=1, **more)),
        "deliveries/may/points.verdict.json",
    ),
}


# These show why a map is refused, or help to mend it.
TELLS = {
    "status": lambda site: epitransfer("status", site / "runs/may").check_returncode(),
    "Run.status": lambda site: open_may(site).status(),
    "Run.table": lambda site: open_may(site).table("frames"),
    "epitransfer.open_run": open_may,
    **{
        f"Run.{name}": partial(lambda name, site: getattr(open_may(site), name), name)
        for name in ("verdict", "verdict_reasons", "accepted", "accuracy", "assessment", "warnings", "folder")
    },
}
# These give nothing of a map: they work on the run folder, mark its photos, or need no run.
OTHERS = {
    *STAGES, "configure", "clean", "marks", "Run.marks", "Run.crs", "example", "inspect", "init", "models", "grids",
    "dji-keys", "schema", "config", "doctor", "epitransfer.depth_from_pair", "epitransfer.depth_map_from_pair",
}  # fmt: skip


@pytest.mark.landing
def test_the_tables_have_every_public_command_and_method():
    functions = {f"epitransfer.{name}" for name in package.__all__ if inspect.isfunction(getattr(package, name))}
    members = {f"Run.{name}" for name in dir(package.Run) if not name.startswith("_")}
    assert {*COMMANDS, *functions, *members} == {*DELIVERS, *MEASURES, *UPDATES, *TELLS, *OTHERS}


def list_files(folder):
    return [path for path in folder.rglob("*") if path.is_file() and path.suffix != ".lock"]


def check_way_round(deliver, site, file):
    assert list_files(site / "out") + list_files(site / "deliveries") + list_files(site / "dataset") == []
    assert deliver(site, strict=False) == 0
    is_table = file.endswith(".parquet")
    said = pd.read_parquet(site / file).caution[0] if is_table else (site / file).read_text("latin-1")
    assert "--no-strict" in said


@pytest.mark.parametrize(
    ("way", "state"),
    [
        pytest.param(way, state, marks=[pytest.mark.landing] * (way in ("export", "collect")))
        for way in DELIVERS
        for state in (STATES if way in ("export", "collect") else MAIN_STATES)
    ],
)
def test_what_only_delivers(way, state, site):
    deliver, file = DELIVERS[way]
    if (way, state) == ("sites", "input gone"):
        # A web map is made of the photos.
        assert (deliver(site, strict=True), (site / file).exists()) == (3, False)
        return
    assert deliver(site, strict=True) == STATES[state]
    if STATES[state] == FIT:
        assert b"no-strict" not in (site / file).read_bytes().replace(b"Why only --no-strict", b"")
    elif STATES[state] == DAMAGED:
        assert (deliver(site, strict=False), (site / file).exists()) == (DAMAGED, False)
    else:
        check_way_round(deliver, site, file)


@pytest.mark.parametrize("state", MAIN_STATES)
@pytest.mark.parametrize("way", MEASURES)
def test_what_gives_figures(way, state, site):
    assert MEASURES[way](site, strict=True) == STATES[state]
    assert MEASURES[way](site, strict=False) == (DAMAGED if STATES[state] == DAMAGED else FIT)


@pytest.mark.parametrize("state", MAIN_STATES)
def test_what_only_tells_always_works(state, site):
    for tell in TELLS.values():
        tell(site)
    assert list_files(site / "out") == []


@pytest.mark.parametrize("state", ["copy"])
@pytest.mark.parametrize("words", ["clean", "clean --intermediate", "run --set fuse.voxel_m=2 --out"])
def test_a_copy_leaves_the_deliveries_of_its_original(words, site):
    before = tree(site / "delivered")
    epitransfer(*words.split(), site / "runs/may")
    assert tree(site / "delivered") == before != {}


@pytest.mark.parametrize("state", MAIN_STATES)
@pytest.mark.parametrize("way", UPDATES)
def test_what_updates_the_map_first(way, state, site):
    deliver, file = UPDATES[way]
    code = deliver(site, strict=True)
    if state == "input gone":
        # A season has no card left, and a run lacks its photos. Both leave the map as it is.
        assert (code, (site / file).exists()) == (2 if "season" in way else 3, False)
    elif STATES[state] == UNFIT:
        assert code == UNFIT
        assert (site / "runs/may/report/index.html").is_file()
        check_way_round(deliver, site, file)
    else:
        assert code == FIT
        assert "caution" not in json.loads((site / file).read_text())


@pytest.mark.parametrize(
    ("state", "words"),
    [("unusable", "Do not rely"), ("not accepted", "Not accepted"), ("input changed", "out of date")],
)
def test_the_report_of_a_refused_map_is_written_and_says_so(state, words, site):
    assert call("export runs/may --product report --to a.pdf", site, strict=True) == 0
    text = " ".join(pypdfium2.PdfDocument(site / "a.pdf")[0].get_textpage().get_text_range().split())
    assert words in text
    assert "as accurate as it states" not in text or state == "not accepted"


@pytest.mark.parametrize("state", ["unusable"])
def test_a_dataset_gives_an_unfit_flight_only_by_the_way_round(site):
    assert call("collect runs/may --to all", site, strict=False) == 0
    deliver = partial(call, "export all --to out/a.csv")
    assert deliver(site, strict=True) == UNFIT
    check_way_round(deliver, site, "out/a.verdict.json")
    assert json.loads((site / "out/a.verdict.json").read_text())["verdict"] == "unusable"


def test_a_corrected_list_is_named_and_the_hint_delivers(small_flight, tmp_path):
    map_site(small_flight, tmp_path)
    write_checkpoints(tmp_path, small_flight, east_m=0.01)
    export = partial(epitransfer, "export", "runs/may", "--to", "a.ply", cwd=tmp_path)
    said = export().stderr
    assert "changed since it was made: list.txt" in said
    assert epitransfer(*said.split("update it: epitransfer ")[1].split(";")[0].split()).returncode == 0
    assert export().returncode == 0

    # Poses of the next list, beside the points of this one.
    epitransfer("refine", tmp_path / "runs/may", "--set", "refine.mode=pair", "--set", "refine.control_points=none")
    assert epitransfer("export", "runs/may", "--to", "b.ply", cwd=tmp_path).returncode == OUT_OF_DATE


def test_an_edit_of_the_workflow_is_named_and_the_hint_keeps_what_was_set_by_hand(small_flight, tmp_path):
    map_site(small_flight, tmp_path)
    epitransfer("run", "--out", "runs/may", "--set", "depth.max_range_m=90", cwd=tmp_path)
    (tmp_path / "flight.toml").write_text(WORKFLOW.replace("[fuse]", "[fuse]\nvoxel_m = 2"))
    assert call("status runs/may --check", tmp_path, strict=True) == OUT_OF_DATE
    said = epitransfer("export", "runs/may", "--to", "a.ply", cwd=tmp_path).stderr
    assert "changed since it was made: fuse.voxel_m in flight.toml" in said
    assert epitransfer(*said.split("update it: epitransfer ")[1].split(";")[0].split()).returncode == 0
    stored = json.loads((tmp_path / "runs/may/manifest.json").read_text())["workflow"]
    assert (stored["fuse"], stored["depth"]) == ({"voxel_m": 2}, {"max_range_m": 90})
    assert call("status runs/may --check", tmp_path, strict=True) == 0
    assert call("export runs/may --to a.ply", tmp_path, strict=True) == 0


@pytest.mark.parametrize("file", ["season.toml", "cards/may.toml"])
def test_an_edit_of_a_season_outdates_its_runs_until_the_hint_is_followed(file, small_flight, tmp_path):
    map_site(small_flight, tmp_path)
    assert call("season . --no-sites --jobs 1", tmp_path, strict=True) == 0
    with (tmp_path / file).open("a") as stream:
        stream.write("\n[surface]\nfill_holes = true\n")
    said = epitransfer("export", "runs/may", "--to", "a.ply", cwd=tmp_path).stderr
    hint = said.split("update it: epitransfer ")[1].split(";")[0]
    assert call(f"{hint} --no-sites", tmp_path, strict=True) == 0
    assert call("export runs/may --to a.ply", tmp_path, strict=True) == 0


def test_a_shared_list_outdates_only_the_flight_whose_rows_are_corrected(small_flight, tmp_path):
    map_site(small_flight, tmp_path)

    def write_list(own_east_m, other_east_m):
        write_checkpoints(tmp_path, small_flight, own_east_m)
        with (tmp_path / "list.txt").open("a") as stream:
            stream.write(f"{500_000 + other_east_m} 4000000 10 5 5 OTHER.JPG far\n")

    write_list(0.0, 0.0)
    assert call("season . --no-sites --jobs 1", tmp_path, strict=True) == 0
    for own_east_m, code in ((0.0, FIT), (0.01, OUT_OF_DATE)):
        write_list(own_east_m, 1.0)
        assert call("export runs/may --to a.ply --overwrite", tmp_path, strict=True) == code


def test_a_source_option_changes_only_what_it_names(small_flight, tmp_path):
    map_site(small_flight, tmp_path, WORKFLOW + "[accept]\nwithin_m = 9")
    manifest = tmp_path / "runs/may/manifest.json"
    before = json.loads(manifest.read_text())["workflow"]
    done = epitransfer("run", "--photos", "cards/may", "--out", "runs/may", cwd=tmp_path)
    assert (done.returncode, json.loads(manifest.read_text())["workflow"]) == (0, before)
    hint = done.stderr.split("To take one back, add: ")[1].splitlines()[0]
    epitransfer("run", "--photos", "cards/may", "--out", "runs/may", "--to", "ingest", *hint.split(), cwd=tmp_path)
    del before["ingest"][hint.split(".")[1].removesuffix("=none")]
    assert json.loads(manifest.read_text())["workflow"] == before


@pytest.mark.parametrize("state", ["fit"])
def test_a_comparison_names_no_folder_above_its_runs(site):
    assert call("compare runs/may runs/may --out out", site, strict=True) == 0
    secrets = site.parent.name.encode(), b"runs/may"
    assert [file.name for file in list_files(site / "out") if any(one in file.read_bytes() for one in secrets)] == []


def test_limits_are_not_passed_before_their_score(small_flight, tmp_path):
    score = f"[score]\nlidar = {json.dumps(str(small_flight / 'lidar'))}\n[accept]\nwithin_m = 9"
    map_site(small_flight, tmp_path)
    (tmp_path / "flight.toml").write_text(WORKFLOW + score)
    for words, code in (("--to fuse", OUT_OF_DATE), ("", FIT)):
        assert call(f"run flight.toml --out runs/may {words}", tmp_path, strict=True) == 0
        assert call("export runs/may --to a.ply", tmp_path, strict=True) == code


def measure_file(path, site):
    """The RMSE of a surface at the checkpoints."""
    rows = [line.split() for line in (site / "list.txt").read_text().splitlines()[1:]]
    x, y, z = np.array([*{row[6]: row[:3] for row in rows}.values()], float).T
    with rasterio.open(path) as file:
        heights = np.ravel(list(file.sample(zip(x, y, strict=True), indexes=1)))
    return np.sqrt(np.nanmean((heights - z) ** 2))


def test_the_limit_holds_for_the_surface_in_the_cells_that_are_delivered(small_flight, tmp_path):
    # Tied to the tiles, the map has no shift that would hide what coarse cells do.
    tied = WORKFLOW.replace("[depth]", f"reference = {json.dumps(str(small_flight / 'lidar'))}\n[depth]")
    assert map_site(small_flight, tmp_path, tied + "[report]\n[accept]\nvertical_m = 0.3").returncode == 0
    assert call("export runs/may --to fine.tif", tmp_path, strict=True) == FIT
    assert call("export runs/may --to coarse.tif --cell 24", tmp_path, strict=True) == UNFIT
    assert call("export runs/may --to coarse.tif --cell 24", tmp_path, strict=False) == FIT
    assert measure_file(tmp_path / "fine.tif", tmp_path) < 0.3 < measure_file(tmp_path / "coarse.tif", tmp_path)

    shutil.rmtree(tmp_path / "out")
    files = 'export.files=[{to="points.csv"},{to="coarse.tif",cell=24}]'
    assert call(f"run --out runs/may --set {files}", tmp_path, strict=True) == UNFIT
    assert list_files(tmp_path / "out") == []
    assert open_may(tmp_path).accepted is False
    assert "the delivered surface has an RMSE" in (tmp_path / "runs/may/report/index.html").read_text("utf-8")
