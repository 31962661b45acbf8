"""`epitransfer models`: lists, downloads and verifies network weights."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from epitransfer.pipeline.core.errors import InputError, UsageError
from epitransfer.pipeline.match.networks.weights import (
    CONFIG_KEY,
    ENVIRONMENT_VARIABLE,
    KNOWN,
    NETWORKS_BY_MATCHER,
    KnownWeights,
    WeightsFile,
    all_weights,
    cache_folder,
    check_weights,
    fetch_weights,
    identify_weights,
    matchers_using,
    missing_file_error,
    weights_locations,
)
from epitransfer.pipeline.score.baseline_models import (
    BASELINES,
    MODELS_KEY,
    fetch_model,
    find_model_folder,
    find_repository,
)
from epitransfer.stages.commands.json_output import format_json

AsJson = Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")]

app = typer.Typer(add_completion=False, no_args_is_help=True, rich_markup_mode=None, help="Neural network weights.")


@app.command("list")
def list_weights(as_json: AsJson = False) -> None:
    """Lists the known weights and where they are installed."""
    paths: dict[str, str] = {}
    for found in all_weights():
        if found.known:
            paths.setdefault(found.known.file, str(found.path))
    files = [
        {**asdict(known), "matchers": matchers_using(known.network), "found": paths.get(known.file)} for known in KNOWN
    ]
    models = [
        {"baseline": name, **asdict(model), "found": str(folder) if (folder := find_model_folder(name)) else None}
        for name, model in BASELINES.items()
    ]
    if as_json:
        looked = [{"folder": str(place.path), "origin": place.origin} for place in weights_locations()]
        typer.echo(format_json({"looked_in": looked, "files": files, "models": models}))
        return
    for known, entry in zip(KNOWN, files, strict=True):
        typer.echo(f"{known.file}  {entry['found'] or 'missing'}")
        typer.echo(f"  for     match.matcher = {', '.join(matchers_using(known.network))} ({known.network})")
        typer.echo(f"  from    {known.source}, {known.licence}{f'; {known.note}' if known.note else ''}")
        typer.echo(f"  sha256  {known.sha256}")
    for (name, model), entry in zip(BASELINES.items(), models, strict=True):
        typer.echo(f"{name}  {entry['found'] or 'missing'}")
        typer.echo(f"  for     score.baselines, {model.scenes}")
        typer.echo(f"  from    huggingface.co/{model.repository}, {model.licence}, {model.size_mb} MB")
    typer.echo(f"searched: {', '.join(map(str, weights_locations()))}; add folders with ${ENVIRONMENT_VARIABLE}")


@app.command()
def fetch(
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="MATCHER|NETWORK|FILE|BASELINE", help="What to download; see `models list`."),
    ] = None,
    everything: Annotated[
        bool, typer.Option("--all", help="All files of the matchers that can be downloaded.")
    ] = False,
    to: Annotated[
        Path | None,
        typer.Option(metavar="FOLDER", file_okay=False, help="Folder for the files; default: the cache."),
    ] = None,
) -> None:
    """Downloads weights and checks their SHA-256."""
    if bool(names) == everything:
        raise UsageError("E-WEIGHTS-10", "give either names of neural networks or --all", expected=_choices())
    wanted = [known for known in KNOWN if known.url] if everything else []
    wanted += [_find_downloadable(name) for name in names or () if not find_repository(name)]
    folder = to or cache_folder()
    for path, is_new in fetch_weights(wanted, folder) if wanted else ():
        typer.echo(f"{path}: {'downloaded, ' if is_new else 'already there, '}sha256 verified")
    for name in names or ():
        if find_repository(name):
            model = fetch_model(name, to)
            typer.echo(f"{model}: downloaded")
            if to or name not in BASELINES:
                typer.echo(f"check its licence, and use it with: epitransfer run --set {MODELS_KEY}={model}", err=True)
    if wanted and folder.resolve() not in {place.path.resolve() for place in weights_locations()}:
        typer.echo(f"this folder is not searched by default: epitransfer run --set {CONFIG_KEY}={folder}", err=True)


def _find_downloadable(name: str) -> KnownWeights:
    """The file of a matcher's preferred network, of a network, or with a name."""
    network = NETWORKS_BY_MATCHER.get(name, (name,))[0]
    named = [known for known in KNOWN if network in {known.network, known.file}]
    if not named:
        raise UsageError("E-WEIGHTS-10", f"there is no neural network named {name}", expected=_choices())
    if not (found := [known for known in named if known.url]):
        raise UsageError(
            "E-WEIGHTS-10",
            f"{name} must be downloaded by hand",
            found=f"it comes from {named[0].source}",
            hint=f"copy the file to {cache_folder()}, or set its folder: epitransfer run --set {CONFIG_KEY}=FOLDER",
        )
    return found[0]


def _choices() -> str:
    networks = dict.fromkeys(known.network for known in KNOWN)
    return f"{', '.join((*networks, *BASELINES))}, or one of their files (epitransfer models list)"


@app.command()
def verify(
    files: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="FILE[#sha256=HEX]|FOLDER", help="Files or folders to check; default: all that are installed."
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Checks the SHA-256 of installed weights; exit code 3 if one differs."""
    found = _find_files(files) if files else all_weights()
    errors = [_digest_error(entry) for entry in found]
    if as_json:
        rows = [
            {"path": str(entry.path), "network": entry.network or None, "ok": error is None,
             **({"found": error.found, "expected": error.expected} if error else {})}
            for entry, error in zip(found, errors, strict=True)
        ]  # fmt: skip
        typer.echo(format_json({"files": rows}))
    else:
        for entry, error in zip(found, errors, strict=True):
            typer.echo(f"{'differs' if error else 'ok':<9}{entry.path}")
        if not found:
            typer.echo(f"no weights found in {', '.join(map(str, weights_locations()))}")
    for error in errors:
        if error:
            raise error


def _find_files(files: Sequence[str]) -> list[WeightsFile]:
    out = []
    for place in (place for place in weights_locations(files) if place.origin == CONFIG_KEY):
        if not place.path.exists():
            raise missing_file_error(place.path)
        inside = [place.path / known.file for known in KNOWN] if place.path.is_dir() else [place.path]
        out += [identify_weights(path, place.sha256) for path in inside if path.is_file()]
    return out


def _digest_error(found: WeightsFile) -> InputError | None:
    try:
        check_weights(found, found.path.read_bytes())
    except InputError as error:
        return error
    return None
