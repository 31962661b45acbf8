"""Of two equally accurate lists, the run says which it takes, and how far they differ."""

from tests.support.ingesting import flight, ingest


def test_heights_without_a_named_datum_are_compared(tmp_path):
    photos, header = (
        flight(tmp_path / "photos"),
        "image,latitude,longitude,altitude,sigma_horizontal_m,sigma_vertical_m",
    )
    frames = ingest(photos).rows("frames")
    for name, height_m in (("a_old", 150.0), ("b_new", 152.0)):
        rows = [f"{one['image']},{one['latitude_deg']},{one['longitude_deg']},{height_m},0.02,0.03" for one in frames]
        (tmp_path / f"{name}.csv").write_text("\n".join([header, *rows]))
    said = " ".join(ingest(photos, logs=tuple(map(str, sorted(tmp_path.glob("*.csv"))))).warnings)
    assert "2 m vertically" in said
    assert "a_old.csv is as accurate, and comes first by name" in said
