"""Importing this module loads the whole program and its compiled loops, for a process whose forks run commands."""

from epitransfer.pipeline.core.workers.executors import import_quickly, limit_threads

limit_threads()

from epitransfer.stages.commands import workers  # noqa: E402 - after the limit
from epitransfer.stages.commands.app import COMMANDS  # noqa: E402
from epitransfer.stages.engine.registry import STAGES, name_module  # noqa: E402

_LATE_IMPORTS = (
    "epitransfer.pipeline.ingest.inspection",
    "epitransfer.pipeline.products.report.page",
    "pyarrow.acero",
    "pyarrow.dataset",
    "pyogrio",
    "epitransfer.stages.commands.export_photos",
    "epitransfer.stages.commands.export_products",
    "epitransfer.stages.commands.export_webmap",
)

for _module in (
    *(f"epitransfer.stages.commands.{module}" for module, *_ in COMMANDS.values()),
    *map(name_module, STAGES),
    *_LATE_IMPORTS,
):
    import_quickly(_module)
workers.load_kernels(COMMANDS, 1)
import_quickly("epitransfer.pipeline.core.versions").installed_versions()
