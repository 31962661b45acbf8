"""The NDVI in the page, the QGIS project and the PDF, against the reflectance of a rendered field."""

from __future__ import annotations

import re

import numpy as np
import pypdfium2
import pytest
import rasterio

from tests.support.flights import epitransfer
from tests.support.scenes import rig_photos as rig


@pytest.mark.slow
def test_the_reports_of_a_multispectral_card_open_with_its_ndvi(tmp_path):
    run, pdf = tmp_path / "run", tmp_path / "report.pdf"
    rig.write_card(tmp_path / "card")
    epitransfer("run", "--photos", tmp_path / "card", "--out", run, "--jobs", 1).check_returncode()
    xy = np.mgrid[-10.0:34.0:0.2, -8.0:22.0:0.2].T
    nir, red = rig.reflectance("NIR", xy), rig.reflectance("Red", xy)
    with rasterio.open(run / "report" / "map" / "NDVI_values.tif") as file:
        found = np.nanquantile(file.read(), (0.05, 0.95))
    np.testing.assert_allclose(found, np.quantile((nir - red) / (nir + red), (0.05, 0.95)), atol=0.02)
    assert '"legend": {"quantity": "NDVI"' in (run / "report" / "index.html").read_text(encoding="utf-8")
    epitransfer("export", run, "--to", pdf).check_returncode()
    text = pypdfium2.PdfDocument(pdf)[0].get_textpage().get_text_range()
    ends = re.search(r"NDVI (-?0\.\d\d) (\d\.\d\d)", " ".join(text.split())).groups()
    np.testing.assert_allclose(np.array(ends, float), np.quantile((nir - red) / (nir + red), (0.02, 0.98)), atol=0.04)
