"""Keeps PROJ to the installed grids.

With PROJ_NETWORK=ON, as conda sets it, PROJ calls every published grid available, and fails when its server does not
answer. A map must not depend on the network, nor differ between the workers of a cluster.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from pyproj import CRS, Transformer
from pyproj.network import is_network_enabled, set_network_enabled  # type: ignore[attr-defined]


@contextmanager
def use_local_grids() -> Iterator[None]:
    """Turns PROJ's network off for a block or a function. The caller's own use of pyproj keeps its setting."""
    was_enabled = is_network_enabled()
    set_network_enabled(False)
    try:
        yield
    finally:
        set_network_enabled(was_enabled)


@use_local_grids()
def make_transformer(source: CRS | str | int, target: CRS | str | int) -> Transformer:
    """PROJ's own choice among the installed operations, with east or longitude first."""
    return Transformer.from_crs(source, target, always_xy=True)
