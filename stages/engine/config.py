"""Merges workflow file, run folder and command line into one validated configuration per stage."""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, Literal, cast, get_args, get_origin

from pydantic import BaseModel, ValidationError
from pydantic.fields import FieldInfo

from epitransfer.pipeline.core.errors import InputError, UsageError
from epitransfer.pipeline.core.files.text_encodings import decode_text
from epitransfer.pipeline.core.limits import WORKFLOW_BYTES, check_limit
from epitransfer.pipeline.core.settings import is_module_field, is_path_field
from epitransfer.stages.engine.workflow_text import MAX_SHOWN_CHARACTERS, parse_toml

Sections = dict[str, dict[str, Any]]
ConfigModels = Mapping[str, type[BaseModel]]
_NONE = "none"
WHOLE_SECTION = "*"
"""In a layer, the key that takes back its section, with all that earlier layers have set in it."""
_METRES = re.compile(r"\s*+([-+]?[\d.,]++(?:[eE][-+]?\d+)?|nan|[-+]?inf)\s*+m?\s*+")
_WINDOWS_ROOT = re.compile(r"[A-Za-z]:[\\/]|\\\\")


@dataclass(frozen=True, slots=True)
class WorkflowSource:
    """What a workflow began with, before any setting was given by hand."""

    file: str = ""  # absolute; empty for the options of a command
    typed: Sections | None = None  # its content, with the paths as they were typed; None from earlier versions
    card: str = ""  # in a season: the folder of the flight, for which only `season` can take up an edit


@dataclass(frozen=True, slots=True)
class Configuration:
    """The resolved configuration of a run."""

    sections: Mapping[str, Any]  # the validated configuration of each stage in the workflow
    # Source of each "section.key": default, run folder, command line, or the name of the workflow file
    origins: Mapping[str, str]
    overrides: Mapping[str, Mapping[str, Any]]  # values that are not defaults, with absolute paths
    source: WorkflowSource | None = None  # None if it continues the stored workflow

    def is_by_hand(self, key: str) -> bool:
        """Whether this command has given "section.key" beside the workflow."""
        return self.origins.get(key) in ("command line", "Python")

    def value(self, key: str) -> Any:
        """The value of "section.key"; None if the workflow has no such section."""
        section, _, name = key.partition(".")
        return getattr(self.sections[section], name) if section in self.sections else None


def load_workflow(path: Path, models: ConfigModels, base: Path | None = None) -> Sections:
    """Reads a workflow file; the values are not validated yet. Its paths count from `base`, or from its folder."""
    try:
        with path.open("rb") as stream:
            data = stream.read(WORKFLOW_BYTES.most + 1)
    except OSError as error:
        raise InputError(
            "E-CONFIG-01",
            "cannot read the workflow file",
            where=str(path),
            found=str(error),
            expected="a TOML file",
            hint="check the path",
        ) from error
    check_limit(WORKFLOW_BYTES, len(data), str(path))
    sections = _parse(decode_text(data), str(path), models)
    for name, section in sections.items():
        _check_section(name, models, str(path))
        if not isinstance(section, dict):
            raise UsageError(
                "E-CONFIG-03",
                f"{name} must be a section, not a single value",
                where=str(path),
                found=_shorten(section),
                expected=f"[{name}]",
            )
    return absolute_paths(sections, models, base or path.resolve().parent)


def absolute_paths(sections: Sections, models: ConfigModels, base: Path) -> Sections:
    """Makes relative paths in known sections absolute; URLs stay unchanged."""
    return {name: _absolute_keys(section, models[name], base) for name, section in sections.items()}


def _absolute_keys(table: dict[str, Any], model: type[BaseModel], base: Path) -> dict[str, Any]:
    out = dict(table)
    for key, field in model.model_fields.items():
        value, inner = table.get(key), next(iter(get_args(field.annotation)), None)
        if key in table and is_path_field(field):
            out[key] = _path_value(value, base, field)
        elif is_module_field(field) and isinstance(value, str) and ":" in value:
            out[key] = _absolute(value.strip(), base)
        elif isinstance(value, list) and isinstance(inner, type) and issubclass(inner, BaseModel):
            out[key] = [_absolute_keys(one, inner, base) if isinstance(one, dict) else one for one in value]
    return out


def parse_overrides(items: Iterable[str], models: ConfigModels) -> Sections:
    """Reads `--set section.key=value` items. A value that is not valid TOML is plain text.

    `--set section=none` takes a section back.
    """
    sections: Sections = {}
    for item in items:
        key, separator, text = item.partition("=")
        section, dot, name = key.strip().partition(".")
        if section in models and not dot and text.strip().lower() == _NONE:
            sections[section] = {WHOLE_SECTION: None}
            continue
        name, inner, part = name.partition(".")
        if not (separator and dot and name) or (inner and not part):
            raise UsageError(
                "E-CONFIG-04",
                "--set needs section.key=value",
                found=item,
                hint="for example --set depth.max_range_m=80",
            )
        _check_section(section, models, f"--set {item}")
        value = _toml_value(part or name, text.strip(), models)
        keys = sections.setdefault(section, {})
        if WHOLE_SECTION in keys:
            raise UsageError(
                "E-CONFIG-04", f"--set gives a key of [{section}] after it took the section back", found=item
            )
        # ingest.mount.pitch_deg=-90 sets one key of the table ingest.mount.
        table = keys[name] if isinstance(keys.get(name), Mapping) else {}
        keys[name] = {**table, part: value} if inner else value
    return absolute_paths(sections, models, Path.cwd())


def resolve_configuration(layers: Iterable[tuple[str, Sections]], models: ConfigModels) -> Configuration:
    """Merges and validates (origin, sections) layers; later layers replace earlier values, or take them back."""
    given: dict[str, dict[str, Any]] = {}
    origins: dict[str, str] = {}
    for origin, sections in layers:
        for name, section in sections.items():
            if WHOLE_SECTION in section:
                given.pop(name, None)
                origins = {key: one for key, one in origins.items() if not key.startswith(f"{name}.")}
                continue
            given.setdefault(name, {})
            for key, value in section.items():
                both_tables = isinstance(value, Mapping) and isinstance(given[name].get(key), Mapping)
                given[name][key] = {**given[name][key], **value} if both_tables else value
                origins[f"{name}.{key}"] = origin
    resolved: dict[str, BaseModel] = {}
    for name, model in models.items():
        if name not in given:
            continue
        _check_keys(name, given[name], model, origins)
        given[name] = _lower_choices(_drop_unset(given[name], model), model)
        origins |= {f"{name}.{key}": "default" for key in model.model_fields if key not in given[name]}
        try:
            resolved[name] = model.model_validate(given[name])
        except ValidationError as error:
            raise _validation_error(name, model, error, origins) from error
    return Configuration(resolved, origins, given)


def _drop_unset(section: Mapping[str, Any], model: type[BaseModel]) -> dict[str, Any]:
    """A section without the keys that were taken back, also in its tables. They have their defaults again."""
    kept: dict[str, Any] = {}
    for key, value in section.items():
        field = model.model_fields[key]
        is_refused = isinstance(value, str) and not value.strip() and getattr(model, "refuses_empty", False)
        if _is_unset(value) and not (is_refused or _is_choice(value, field)):
            continue
        if not (isinstance(value, Mapping) and value):
            kept[key] = value
        elif table := {name: one for name, one in value.items() if not _is_unset(one)}:
            kept[key] = table
    return kept


def _lower_choices(value: Any, annotation: Any) -> Any:
    """A value with the names of choices in small letters, also in its lists and tables."""
    if isinstance(value, Mapping):
        fields = _list_annotations(annotation)
        return {key: _lower_choices(item, fields.get(key)) for key, item in value.items()}
    if isinstance(value, list):
        return [_lower_choices(item, annotation) for item in value]
    return value.lower() if isinstance(value, str) and value.lower() in _list_choices(annotation) else value


def _list_choices(annotation: Any) -> set[Any]:
    if get_origin(annotation) is Literal:
        return set(get_args(annotation))
    if isinstance(annotation, type) and issubclass(annotation, StrEnum):
        return set(annotation)
    return set().union(*map(_list_choices, get_args(annotation)))


def _list_annotations(annotation: Any) -> dict[str, Any]:
    """Those of the keys of a table."""
    tables = (kind for kind in _types(annotation) if issubclass(kind, BaseModel))
    return {key: field.annotation for table in tables for key, field in table.model_fields.items()}


def _is_unset(value: Any) -> bool:
    """Whether a value takes a setting back: "none", or nothing."""
    return value is None or (isinstance(value, str) and value.strip().lower() in ("", _NONE))


def _is_choice(value: Any, field: FieldInfo) -> bool:
    """Whether a value is one of the words that a key takes, as "none" is for `refine.mode`."""
    return get_origin(field.annotation) is Literal and str(value).strip().lower() in get_args(field.annotation)


def _types(annotation: Any) -> set[Any]:
    """All types in an annotation."""
    return {annotation} if isinstance(annotation, type) else set().union(*map(_types, get_args(annotation)))


def _takes_numbers(field: FieldInfo) -> bool:
    return bool(_types(field.annotation) & {int, float})


def _parse(text: str, where: str, models: ConfigModels) -> dict[str, Any]:
    fields = [item for model in models.values() for item in model.model_fields.items()]
    texts = {key for key, field in fields if str in _types(field.annotation)}
    numbers = {key for key, field in fields if _takes_numbers(field)}
    return parse_toml(text, where, texts - numbers, {key for key, field in fields if is_path_field(field)})


def _toml_value(key: str, text: str, models: ConfigModels) -> Any:
    try:
        value = _parse(f"{key} = {text}", "--set", models).get(key, text)
    except (UsageError, InputError):
        return text
    # In a name without quotes, such as 2024#2, the sign begins no comment.
    return text if isinstance(value, str) and text[0].isdigit() else value


def _path_value(value: Any, base: Path, field: FieldInfo) -> Any:
    """An absolute path. Text is a number only where the key takes both, as a geoid does."""
    words = cast("dict[str, Any]", field.json_schema_extra).get("words", ())
    if _is_unset(value) or (isinstance(value, str) and value.lower() in words):
        return value
    if isinstance(value, str) and _takes_numbers(field) and (found := _METRES.fullmatch(value.replace("\u2212", "-"))):
        with suppress(ValueError):
            return float(found[1].replace(",", "."))
    return _absolute(value, base)


def _absolute(value: Any, base: Path) -> Any:
    if isinstance(value, str) and "\0" in value:
        raise UsageError(
            "E-CONFIG-07",
            "a path contains an invisible character (a zero byte)",
            where=str(base),
            found=_shorten(value),
            expected="a path",
            hint="type the path again instead of pasting it",
        )
    if isinstance(value, str) and "://" not in value:
        if os.sep == "/" and not os.path.lexists(base / value):
            value = _from_windows(value)
        return os.path.normpath(base / os.path.expanduser(value))  # noqa: PTH111 - Path fails on an unknown ~user
    if isinstance(value, list):
        # A list inside the list is a row of values, such as a known length.
        return [item if isinstance(item, list) else _absolute(item, base) for item in value]
    return value


def _from_windows(path: str) -> str:
    """A path that may have been typed on Windows, for other systems."""
    if _WINDOWS_ROOT.match(path):
        raise UsageError(
            "E-CONFIG-10", "a path names a drive or server of Windows, but this is another system",
            found=path[:MAX_SHOWN_CHARACTERS],
            hint="give the path on this computer, with forward slashes instead of backslashes",
        )  # fmt: skip
    return path.replace("\\", "/")


def _check_section(name: str, models: ConfigModels, where: str) -> None:
    if name not in models:
        raise UsageError(
            "E-CONFIG-05",
            f"unknown section [{name}]",
            where=where,
            expected=", ".join(models),
            hint=_suggest_section(name, models) or _suggest_spelling(name, models) or "remove it",
        )


def _check_keys(name: str, section: Mapping[str, Any], model: type[BaseModel], origins: Mapping[str, str]) -> None:
    for key in section:
        if key not in model.model_fields:
            raise _unknown_key_error(name, key, model.model_fields, origins[f"{name}.{key}"])
        # Validation would read true as the number 1.
        if _has_stray_flag(section[key], model.model_fields[key].annotation):
            raise UsageError(
                "E-CONFIG-07", f"invalid value for {name}.{key}", where=origins[f"{name}.{key}"],
                found="true or false", expected=model.model_fields[key].description or "",
            )  # fmt: skip


def _unknown_key_error(table: str, key: str, known: Collection[str], where: str) -> UsageError:
    hint = _suggest_spelling(key, known) or "remove it"
    return UsageError("E-CONFIG-06", f"unknown key {table}.{key}", where=where, expected=", ".join(known), hint=hint)


def _has_stray_flag(value: Any, annotation: Any) -> bool:
    """Whether true or false stands where its key takes neither, also in lists and tables."""
    types = _types(annotation)
    if isinstance(value, Mapping):
        inner = _list_annotations(annotation)
        return any(_has_stray_flag(item, inner.get(key, annotation)) for key, item in value.items())
    if isinstance(value, list):
        return any(_has_stray_flag(item, annotation) for item in value)
    return isinstance(value, bool) and bool not in types


def _suggest_section(name: str, models: ConfigModels) -> str:
    """A hint if the name is a key, not a section."""
    homes = [section for section, model in models.items() if name in model.model_fields]
    return f"this is a key of [{homes[0]}]: {homes[0]}.{name}" if homes else ""


def _suggest_spelling(name: str, known: Iterable[str]) -> str:
    close = difflib.get_close_matches(name.lower(), list(known), n=1, cutoff=0.4)
    return f"did you mean {close[0]}?" if close else ""


def _validation_error(
    name: str, model: type[BaseModel], error: ValidationError, origins: Mapping[str, str]
) -> UsageError:
    first = error.errors()[0]
    key = ".".join(str(part) for part in (name, *first["loc"][:1]))
    if first["type"] == "extra_forbidden" and len(first["loc"]) > 1:
        known = _nested_keys(model.model_fields[str(first["loc"][0])])
        return _unknown_key_error(key, str(first["loc"][-1]), known, origins.get(key, "workflow"))
    if first["type"] == "missing" and len(first["loc"]) == 1:
        return UsageError(
            "E-CONFIG-08",
            f"{key} has no value",
            where=f"[{name}]",
            hint=f"set it in the workflow, or with --set {key}=VALUE",
        )
    if not first["loc"]:
        return UsageError(
            "E-CONFIG-09",
            f"the settings in section [{name}] do not fit together",
            where=f"[{name}]",
            expected=str(first["msg"]).removeprefix("Value error, "),
        )
    return UsageError(
        "E-CONFIG-07",
        f"invalid value for {key}",
        where=origins.get(key, "workflow"),
        found=_shorten(first.get("input")),
        expected=_expected_value(first["type"], str(first["msg"]), model, first["loc"]),
    )


def _shorten(value: Any) -> str:
    """A value as text of limited length."""
    try:
        text = repr(value)
    except (ValueError, RecursionError):
        return "a number with too many digits"
    return text if len(text) <= MAX_SHOWN_CHARACTERS else f"{text[:MAX_SHOWN_CHARACTERS]}... ({len(text)} characters)"


def _nested_keys(field: FieldInfo) -> list[str]:
    """The keys of a configuration key that is a table."""
    for kind in (field.annotation, *get_args(field.annotation)):
        if isinstance(kind, type) and issubclass(kind, BaseModel):
            return list(kind.model_fields)
    return []


def _expected_value(kind: str, message: str, model: type[BaseModel], where: tuple[int | str, ...]) -> str:
    """The expected value, in terms of the workflow file."""
    inside = _nested_keys(model.model_fields[str(where[0])])
    if kind == "model_type":
        return f"a table: {{ {', '.join(f'{key} = ...' for key in inside)} }}"
    own_words = {"missing": "more numbers in the list", "tuple_type": "a list in square brackets, such as [8, 16]"}
    expected = own_words.get(kind, message.removeprefix("Value error, "))
    keys = [str(part) for part in where[1:] if str(part) in inside]
    return f"{keys[0]}: {expected}" if keys else expected
