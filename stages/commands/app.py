"""The command line. A command's module is imported only when the command runs, so that `--help` is fast."""

from __future__ import annotations

import errno
import gc
import io
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Mapping
from contextlib import redirect_stdout
from contextvars import ContextVar, copy_context
from pathlib import Path
from typing import Any

import typer
import typer.core
import typer.main

from epitransfer.pipeline.core.errors import OUT_OF_MEMORY, EpiTransferError, ResourceError
from epitransfer.pipeline.core.extras import missing_package_error
from epitransfer.pipeline.core.files.storage import refuse_url
from epitransfer.pipeline.core.terminal import VERBOSE, show
from epitransfer.pipeline.core.workers.executors import import_quickly, limit_threads
from epitransfer.pipeline.core.workflow_hints import WORKFLOW_FILE, list_workflow_lines
from epitransfer.stages.commands.output import compose_answer, protect_streams

# Name: (module in this folder, function or Typer app, help).
COMMANDS: dict[str, tuple[str, str, str]] = {
    "run": ("run", "run", "Run a workflow; stages that are up to date are skipped."),
    "ingest": ("run", "ingest", "Read photos, logs and bags into frames and their poses."),
    "pair": ("run", "pair", "Choose the pairs of frames that can give depth."),
    "match": ("run", "match", "Match tie points between the images of each pair."),
    "refine": ("run", "refine", "Refine poses and lenses by bundle adjustment."),
    "depth": ("run", "depth", "Compute the depth of each match, with its sigma."),
    "fuse": ("run", "fuse", "Merge the depths into georeferenced points with covariance."),
    "dense": ("run", "dense", "Compute a depth for every pixel, and dense points."),
    "surface": ("run", "surface", "Grid the points into the surface model (DSM)."),
    "terrain": ("run", "terrain", "Find the bare ground, and make the terrain model (DTM)."),
    "classes": ("run", "classes", "Tell ground, vegetation and buildings apart."),
    "orthophoto": ("run", "orthophoto", "Join the photos into a true orthomosaic."),
    "mesh": ("run", "mesh", "Make the textured 3D model."),
    "score": ("run", "score", "Compare the depths with LiDAR."),
    "sensitivity": ("run", "sensitivity", "Show how errors of the logged poses change the depths."),
    "report": ("run", "report", "Write an HTML page with results, accuracy and warnings."),
    "export": ("export", "command", "Export points, orthomosaic, DSM, DTM, mesh and more."),
    "collect": ("collect", "command", "Join the points of many flights into one dataset."),
    "season": ("season", "command", "Map many flights side by side, into one dataset."),
    "volume": ("volume", "command", "Measure volumes of piles and pits, with errors."),
    "compare": ("compare", "command", "Show what changed between two flights."),
    "sites": ("sites", "command", "Write the web maps of several flights, and a list of them."),
    "marks": ("marks", "command", "Find surveyed targets, and mark control points (GCPs)."),
    "example": ("example", "command", "Write a small synthetic flight with ground truth."),
    "inspect": ("inspect", "command", "Show what photos, logs, bags, tiles or tables contain."),
    "init": ("init", "command", "Write a workflow and a Makefile for the files in a folder."),
    "configure": ("run", "configure", "Store a workflow in a run folder, without running it."),
    "status": (
        "status",
        "command",
        "Show which stages are fresh, stale or missing, and why; or several runs side by side.",
    ),
    "clean": ("clean", "command", "Delete what a run has written, and nothing else."),
    "models": ("models", "app", "List, download and verify neural network weights."),
    "grids": ("grids", "command", "Download geoid and datum grids for PROJ."),
    "dji-keys": ("dji_keys", "command", "Get the keys of encrypted DJI flight records."),
    "schema": ("schema", "schema", "Show the tables: column, type, unit, frame, meaning."),
    "config": ("schema", "config", "Show the settings of each stage: default, unit, meaning."),
    "doctor": ("doctor", "command", "Check versions, weights, PROJ grids, GPU, disk and memory."),
}
# The other commands are the stages.
_GROUPS = {
    "Start here": ("inspect", "run"),
    "Use a map": ("status", "export", "volume", "compare", "marks"),
    "Make, and many flights": ("season", "init", "configure", "clean", "collect", "sites"),
    "Set up and look up": ("doctor", "example", "config", "schema", "grids", "models", "dji-keys"),
}
# Whether the present command has no option --set.
_LACKS_SETTINGS = ContextVar("lacks_settings", default=False)
_HELP = {"help_option_names": ["-h", "--help"]}


_SHARED_OPTIONS = typer.Typer(add_completion=False)


@_SHARED_OPTIONS.command()
def _apply_shared_options(
    verbose: bool = typer.Option(False, "--verbose", help="In a terminal, show all details."),
) -> None:
    """The options that every command has."""
    if verbose:
        VERBOSE.set()
    else:
        VERBOSE.clear()


_JSON_OPTION = typer.Typer(add_completion=False)


@_JSON_OPTION.command()
def _declare_json_option(
    _: bool = typer.Option(False, "--json", expose_value=False, help="Print the result as one JSON object."),
) -> None:
    """No command gets its value: `run` looks for it in the arguments."""


class _LazyCommand(typer.core.TyperCommand):
    """A command whose module is imported when it is called."""

    def make_context(self, info_name: str | None, args: list[str], parent: Any = None, **extra: Any) -> Any:
        module, name, _ = COMMANDS[str(self.name)]
        found = getattr(import_quickly(f"{__package__}.{module}"), name)
        if "pyarrow" in sys.modules:
            import_quickly("epitransfer.stages.commands.no_pandas").skip_pandas()
        if not isinstance(found, typer.Typer):
            single = typer.Typer(add_completion=False, rich_markup_mode=None, context_settings=_HELP)
            single.command(self.name, help=self.help)(found)
            found = single
        command = typer.main.get_command(found)
        command.params += typer.main.get_command(_SHARED_OPTIONS).params
        _add_json_option(command)
        context = command.make_context(info_name, args, parent=parent, **extra)
        _apply_shared_options(context.params.pop("verbose", False))
        for value in context.params.values():
            for one in value if isinstance(value, tuple | list) else (value,):
                if isinstance(one, os.PathLike):
                    refuse_url(one)
        _LACKS_SETTINGS.set(not any("--set" in parameter.opts for parameter in command.params))
        WORKFLOW_FILE.set(_find_workflow_file(context.params))
        return context


def _add_json_option(command: Any) -> None:
    """For the commands that have no object of their own; `run` makes one of their lines."""
    for leaf in getattr(command, "commands", {"": command}).values():
        if not any("--json" in parameter.opts for parameter in leaf.params):
            leaf.params += typer.main.get_command(_JSON_OPTION).params


def _find_workflow_file(parameters: Mapping[str, Any]) -> Path | None:
    """The one that a command is given, or that its run comes from."""
    if workflow := parameters.get("workflow"):
        return Path(workflow)
    run = parameters.get("run") or parameters.get("out")
    if isinstance(run, tuple | list):
        run = run[0] if len(run) == 1 else None
    if not run:
        return None
    file = import_quickly("epitransfer.stages.engine.run_folder").RunFolder(Path(run)).source.file
    return Path(file) if os.path.lexists(file) else None


class _CommandGroup(typer.core.TyperGroup):
    """The commands in the order the data flows."""

    def list_commands(self, ctx: Any) -> list[str]:
        del ctx
        return list(COMMANDS)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        del ctx
        return _LazyCommand(cmd_name, help=COMMANDS[cmd_name][2]) if cmd_name in COMMANDS else None

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        del ctx
        stages = [name for name in COMMANDS if not any(name in names for names in _GROUPS.values())]
        width = max(map(len, COMMANDS))
        for title, names in (*_GROUPS.items(), ("Single stages of a run", stages)):
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), COMMANDS[name][2]) for name in names])

    def invoke(self, ctx: Any) -> Any:
        # Typer ends an interrupt without a message.
        try:
            outcome = super().invoke(ctx)
            sys.stdout.flush()
        except KeyboardInterrupt as interrupt:
            raise typer.Abort from interrupt
        return outcome


# Plain help: importing rich would slow down --help.
app = typer.Typer(cls=_CommandGroup, no_args_is_help=True, rich_markup_mode=None, context_settings=_HELP)


_INTRODUCTION = """Drone photos, with or without a log, to georeferenced points and maps with their uncertainties.

\b
  epitransfer inspect photos/
  epitransfer run --photos photos/ --out mine
"""


@app.callback(invoke_without_command=True, help=_INTRODUCTION)
def _root(
    version: bool = typer.Option(False, "--version", help="Show the version and exit."),
) -> None:
    if version:
        from importlib.metadata import version as installed  # noqa: PLC0415 - only here

        typer.echo(installed("epitransfer"))
        raise typer.Exit


def main() -> None:
    """The console command `epitransfer`."""
    limit_threads()
    protect_streams()
    code = run(sys.argv[1:])
    # Else Python searches all objects for garbage several times before it ends.
    gc.freeze()
    sys.exit(code)


def run(arguments: list[str]) -> int:
    """Runs a command line, without the program's name, and returns the exit code."""
    if "--json" not in arguments:
        return copy_context().run(_run_command, arguments)[0]
    with redirect_stdout(io.StringIO()) as printed:
        code, error = copy_context().run(_run_command, arguments)
    try:
        typer.echo(compose_answer(printed.getvalue(), code, error))
    except OSError as failure:
        return _print_failure(failure)[0]
    return code


# The exit code, and the error as a JSON object.
_Outcome = tuple[int, Mapping[str, str] | None]


def _run_command(arguments: list[str]) -> _Outcome:
    try:
        command = typer.main.get_command(app)
        return int(command.main(arguments, prog_name="epitransfer", standalone_mode=False) or 0), None
    except typer.TyperException as error:
        return _print_usage_error(error), {"code": "E-USAGE", "message": error.format_message()}
    except (KeyboardInterrupt, typer.Abort):
        sys.stderr.write("interrupted; run the same command again to continue\n")
        return 130, {"code": "E-INTERRUPTED", "message": "interrupted"}
    except Exception as error:  # noqa: BLE001 - the only place that catches all errors
        return _print_failure(error)


_OS_ERRORS = {
    errno.ENOSPC: ("E-RES-02", "the disk is full", "free some space, then run the same command again"),
    errno.EDQUOT: ("E-RES-02", "the disk quota is used up", "free some space, then run the same command again"),
    errno.EACCES: ("E-RES-03", "no permission", "check the owner and permissions of the folder"),
    errno.EPERM: ("E-RES-03", "no permission", "check the owner and permissions of the folder"),
    errno.EROFS: ("E-RES-03", "the file system is read-only", "choose another folder"),
    errno.ENOMEM: ("E-RES-01", "out of memory", "close other programs, or use --jobs 1"),
    errno.EFBIG: (
        "E-RES-02",
        "a file is larger than the limit",
        "raise the limit (ulimit -f), then run the same command again",
    ),
    errno.EMFILE: ("E-RES-05", "too many open files", "raise the limit (ulimit -n), or use --jobs 1"),
    errno.EIO: ("E-RES-06", "a disk or network error", "check the disk or network, then run the same command again"),
    errno.ENOTDIR: ("E-RES-04", "not a folder", "give a folder"),
}
# Access denied, sharing violation, lock violation, mapped file.
_WINDOWS_IN_USE = frozenset({5, 32, 33, 1224})

# Arrow, numpy, SQLite and the dynamic loader report these errors only as text.
_MESSAGE_PATTERNS = (
    (errno.ENOSPC, re.compile(r"No space left|disk is full|\d+ requested and \d+ written")),
    (errno.EFBIG, re.compile(r"File too large")),
    (errno.ENOMEM, OUT_OF_MEMORY),
)
_NO_THREAD = re.compile(r"can't start new thread|Resource temporarily unavailable|pthread_create|thread creation")


def environment_error(error: BaseException) -> EpiTransferError | None:
    """The error to show if the machine or an input file caused the exception; None for a bug."""
    code = error.errno if isinstance(error, OSError) else None
    if isinstance(error, OSError) and (code == errno.ENAMETOOLONG or "://" in str(error)):
        from epitransfer.pipeline.inputs.readers.files import source_error  # noqa: PLC0415 - slow to import, and rarely needed

        return source_error(str(error.filename or error), error)
    if isinstance(error, ModuleNotFoundError) and (missing := missing_package_error(error)):
        return missing
    if isinstance(error, OSError) and getattr(error, "winerror", None) in _WINDOWS_IN_USE:
        return ResourceError(
            "E-RES-07", "a file is open in another program, or may not be changed", found=str(error.strerror),
            where=" or ".join(str(name) for name in (error.filename, error.filename2) if name),
            hint="close it there (in QGIS, remove its layer), then run the same command again; no result is lost",
        )  # fmt: skip
    if isinstance(error, RuntimeError) and "home directory" in str(error):
        return ResourceError("E-RES-08", "this user has no home folder", hint="set the variable HOME to a folder")
    if _is_process_limit(error):
        return ResourceError(
            "E-RES-09", "the system allows no more processes or threads", found=str(error),
            hint="raise the limit (ulimit -u, or that of the container), or use fewer --jobs",
        )  # fmt: skip
    if isinstance(error, MemoryError):
        code = errno.ENOMEM
    if code not in _OS_ERRORS:
        code = next((number for number, words in _MESSAGE_PATTERNS if words.search(str(error))), None)
    if code is None:
        return environment_error(error.__cause__) if error.__cause__ else None
    name, message, hint = _OS_ERRORS[code]
    where = error.filename if isinstance(error, OSError) else None
    if code == errno.ENOSPC and not where:
        where = _describe_free_space()
    return ResourceError(name, message, where=str(where or ""), found=str(error), hint=hint)


def _is_process_limit(error: BaseException) -> bool:
    """A thread also fails to start if the memory is full, so the limit must be near."""
    from epitransfer.pipeline.core.workers.machine import is_near_process_limit  # noqa: PLC0415 - `--help` does not need it

    return bool(_NO_THREAD.search(str(error))) and is_near_process_limit()


def _describe_free_space() -> str:
    """Most libraries do not say which file they could not write."""
    named = (word for word in sys.argv[1:] if os.path.isdir(word))  # noqa: PTH112 - never raises
    folders = dict.fromkeys([*named, ".", tempfile.gettempdir()])
    return ", ".join(f"{folder} has {shutil.disk_usage(folder).free // 10**6} MB free" for folder in folders)


def _print_usage_error(error: typer.TyperException) -> int:
    show = getattr(error, "show", None)
    if show:
        show()
    else:
        sys.stderr.write(f"error: {error}\n")
    return error.exit_code


def _print_failure(raised: Exception) -> _Outcome:
    error = raised if isinstance(raised, EpiTransferError) else environment_error(raised)
    if error is None:
        return _print_traceback(), {"code": "E-BUG", "message": repr(raised)}
    if _LACKS_SETTINGS.get() and "--set " in error.hint and "epitransfer " not in error.hint.rpartition("; ")[2]:
        error.hint += ". Add settings to: epitransfer run --out RUN"
    hints = " ".join(problem.hint for problem in (error, *error.others))
    show("\n".join([str(error), *list_workflow_lines(hints)]), sys.stderr)
    return error.exit_code, error.to_json() | ({"report": error.report} if error.report else {})


def _print_traceback() -> int:
    import traceback  # noqa: PLC0415 - slow to import, and rarely needed

    sys.stderr.write(traceback.format_exc())
    sys.stderr.write("error[E-BUG]: this is a bug; please report it with the lines above and the run's manifest.json\n")
    return 1
