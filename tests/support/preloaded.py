"""Importing this module loads the whole program and its compiled loops, for a process whose forks run commands."""

from pipeline.engine.executors import import_quickly, limit_threads

limit_threads()

from stages.commands import workers  # noqa: E402 - after the limit
from stages.commands.app import COMMANDS  # noqa: E402
from stages.runs.registry import STAGES  # noqa: E402

_LATE_IMPORTS = (
    "pipeline.inspection",
    "pipeline.report.page",
    "pyarrow.acero",
    "pyarrow.dataset",
    "pyogrio",
    "stages.commands.export_products",
    "stages.commands.export_webmap",
)

for _module in (*(module for module, *_ in COMMANDS.values()), *map("stages.{}".format, STAGES), *_LATE_IMPORTS):
    import_quickly(_module)
workers.load_kernels(COMMANDS, 1)
import_quickly("pipeline.engine.versions").installed_versions()
