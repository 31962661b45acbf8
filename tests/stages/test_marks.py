import json

import pytest

import epitransfer as package
from epitransfer.pipeline.inputs.readers.text.control_points import load_control_points
from tests.support.flights import change_manifest, copied, epitransfer, tree


@pytest.mark.costly
def test_a_list_keeps_its_marks_and_is_never_overwritten(small_flight, small_run, tmp_path):
    listed, out = small_flight / "gcp_list.txt", tmp_path / "marks"
    done = epitransfer("marks", small_run, "--points", listed, "--out", out, "--json")
    assert done.returncode == 0, done.stderr
    given, written = (load_control_points(str(path)) for path in (listed, out / "gcp_list.txt"))
    rows = [
        {(one.points[m.point_index], m.image, m.u_px, m.v_px) for m in one.image_points} for one in (given, written)
    ]
    assert rows[0] <= rows[1]
    assert written.crs == given.crs
    assert json.loads(done.stdout)["marks"] == len(rows[1])

    (out / "gcp_list.txt").write_text("edited")
    before = tree(out)
    again = epitransfer("marks", small_run, "--points", listed, "--out", out)
    assert (again.returncode, tree(out)) == (2, before)
    assert "E-MARKS-09" in again.stderr


@pytest.mark.slow
def test_python_writes_what_the_command_writes(small_flight, small_run, tmp_path):
    listed = small_flight / "gcp_list.txt"
    done = epitransfer("marks", small_run, "--points", listed, "--out", tmp_path / "a", "--json", "--jobs", 2)
    found = package.open_run(small_run).marks(listed, tmp_path / "b", jobs=1)
    assert found == json.loads(done.stdout)
    assert tree(tmp_path / "a") == tree(tmp_path / "b")


@pytest.mark.costly
@pytest.mark.parametrize(
    ("crs", "code", "error"),
    [((), 4, "E-MARKS-04"), (("--crs", "EPSG:32617"), 3, "E-MARKS-05"), (("--crs", "?"), 2, "--crs")],
)
def test_points_that_cannot_be_placed_leave_no_folder(small_run, tmp_path, crs, code, error):
    (tmp_path / "survey.csv").write_text("a,1000.0,5000.0,100.0\nb,1020.0,5010.0,100.5\n")
    done = epitransfer("marks", small_run, "--points", tmp_path / "survey.csv", "--out", tmp_path / "marks", *crs)
    assert done.returncode == code
    assert error in done.stderr
    assert not (tmp_path / "marks").exists()


def test_points_of_earlier_poses_are_refused(small_flight, small_run, tmp_path):
    run = copied(small_run, tmp_path / "run")
    change_manifest(run, lambda manifest: manifest["stages"]["fuse"]["parts"].update(poses="other"))
    done = epitransfer("marks", run, "--points", small_flight / "gcp_list.txt", "--out", tmp_path / "marks")
    assert "E-RUN-18" in done.stderr
    assert not (tmp_path / "marks").exists()
