"""With its first array, pyarrow imports pandas if it finds it. That is slow, and no command needs it."""

import sys

import pyarrow as pa


class _NoPandas:
    def find_spec(self, name: str, *_: object, **__: object) -> None:
        if name == "pandas":
            raise ModuleNotFoundError(name)


def skip_pandas() -> None:
    """Makes the first array while pandas cannot be found. Other libraries may still import it."""
    sys.meta_path.insert(0, finder := _NoPandas())
    try:
        pa.array([0.0])
    finally:
        sys.meta_path.remove(finder)
