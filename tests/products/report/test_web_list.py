"""The web maps of a season, and the page that lists them."""

import re
from urllib.parse import unquote

import pytest

from epitransfer.pipeline.products.report.web_pages import read_site
from tests.support.browser import chromium, errors, opened
from tests.support.flights import copied, epitransfer, tree
from tests.support.web_page import in_browser

NAME = "May #1 <b>50% & Łódź"


def sites(*runs, to):
    return epitransfer("sites", *runs, "--to", to, "--jobs", 1)


@pytest.fixture(scope="module")
def season(small_run, tmp_path_factory):
    folder = tmp_path_factory.mktemp("season")
    done = sites(copied(small_run, folder / NAME), to=folder / "out")
    assert done.returncode == 0, done.stderr
    return folder


@pytest.mark.slow
def test_the_list_leads_to_each_map_and_its_pdf(season):
    page = (season / "out" / "index.html").read_text(encoding="utf-8")
    links = [season / "out" / unquote(link) for link in re.findall(r'(?:href|src)="(\./[^"]*)"', page)]
    assert {one.suffix for one in links if one.is_file()} == {".html", ".pdf", ".webp"}
    assert all(one.is_file() for one in links)
    assert "<b>50" not in page
    assert f"Verdict: {read_site(season / 'out' / NAME / 'site')['verdict']}." in page


@pytest.mark.costly
def test_no_file_of_the_user_is_replaced(season):
    out, before = season / "out", tree(season / "out")
    assert "up to date" in sites(season / NAME, to=out).stdout
    assert tree(out) == before
    (out / "mine" / "site").mkdir(parents=True)
    page, own = out / "index.html", out / NAME / "site" / "index.html"
    kept = {path: path.read_bytes() for path in (page, own)}
    changed = {path: text.replace(b"<body>", b"<body>mine") for path, text in kept.items()}
    for path, text in changed.items():
        path.write_bytes(text)
    for _ in range(2):
        assert "E-EXPORT-04" in sites(season / NAME, to=out).stderr
    assert {path: path.read_bytes() for path in changed} == changed
    assert {path.name: path.read_bytes() for path in out.glob("index-*")} == {"index-2.html": kept[page]}
    for path, text in kept.items():
        path.write_bytes(text)


def test_runs_need_different_names_and_a_map(tmp_path):
    assert sites(tmp_path / "a" / "run", tmp_path / "b" / "run", to=tmp_path / "out").returncode == 2
    assert "not a run folder" in sites(tmp_path / "a", to=tmp_path / "out").stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@in_browser
def test_the_list_in_a_browser(season):
    with opened(chromium()) as tab:
        tab.ask("Page.navigate", url=(season / "out" / "index.html").as_uri())
        tab.wait_for("document.images[0]?.naturalWidth === 512")
        assert tab.value("document.querySelector('h2').innerText") == NAME
        tab.value("document.links[0].click()")
        tab.wait_for("Boolean(window.webMap)")
        assert not errors(tab.events)
