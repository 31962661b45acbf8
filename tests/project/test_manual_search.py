"""The built manual's own search finds the terms of the field."""

import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support.browser import Tab, chromium, opened
from tests.support.manual import DOCS
from tests.support.web_page import in_browser

RIGHT_PAGES = {
    "DSM": "terrain",
    "DTM": "terrain",
    "GSD": "orthophoto",
    "GCP": "control_points",
    "orthomosaic": "orthophoto",
    "boresight": "inputs/photos_and_log",
    "RTK": "inputs/photos",
    "PPK": "inputs/ppk",
    "tie point": "method",
    "bundle adjustment": "method",
    "reprojection error": "method",
    "doming": "accuracy",
    "seamline": "orthophoto",
    "outlier": "accuracy",
}


def search(tab: Tab, site: Path, term: str) -> list[str]:
    """The page of each result, in the order on the screen."""
    tab.ask("Page.navigate", url=f"{(site / 'search.html').as_uri()}?q={quote(term)}")
    tab.wait_for(
        f"location.search === '?q={quote(term)}' && document.querySelector('.search-summary')?.innerText.length > 0"
    )
    links = tab.value("[...document.querySelectorAll('ul.search > li > a')].map(link => link.getAttribute('href'))")
    return [link.partition(".html")[0] for link in links]


@pytest.mark.slow
@in_browser
def test_a_search_finds_the_right_page_first_or_second(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "sphinx", "-q", "-W", "-b", "html", DOCS, tmp_path], check=True)
    with opened(str(chromium())) as tab:
        found = {term: search(tab, tmp_path, term)[:2] for term in RIGHT_PAGES}
    assert {term: pages for term, pages in found.items() if RIGHT_PAGES[term] not in pages} == {}
