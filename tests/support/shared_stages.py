"""Notes the CPU time of each stage, and lets tests take a stage that another test has computed from the same inputs."""

import pickle
import shutil
import time
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from unittest import mock

from epitransfer.pipeline.core.files.digests import digest_json
from epitransfer.stages.engine import plan
from epitransfer.stages.engine.run_folder import output_name
from epitransfer.stages.engine.stage import read_setting_part
from tests.support import cpu_times

# Their results name the folders of one test.
_NEVER_SHARED = ("ingest", "report")
_store = None  # `build_once`, while stages are shared


@contextmanager
def watched_stages():
    """Times the stages in this process, and lets `shared_stages` reach them."""
    run_stage = plan.run_stage

    def run_watched(stage, *arguments, **keywords):
        is_shared = _store and stage.name not in _NEVER_SHARED
        run = partial(_share, _store, stage) if is_shared else partial(_compute, stage)
        return run_stage(replace(stage, run=run), *arguments, **keywords)

    with mock.patch.object(plan, "run_stage", run_watched):
        yield


def shared_stages(build_once):
    """Shares the stages of a `with` block, in a fixture of any scope. The engine still checks and records them."""
    return mock.patch(f"{__name__}._store", build_once)


def _compute(stage, config, context):
    began_s = time.thread_time()
    summary = stage.run(config, context)
    name = f"{stage.name} {digest_json(context.key_parts)[:8]}"
    cpu_times.record("stages by their keys, within tests and fixtures", name, time.thread_time() - began_s)
    return summary


def _share(build_once, stage, config, context):
    settings = [
        read_setting_part(context.configuration, key, context.folder.digests) for key in stage.may_read_settings
    ]
    key = digest_json([context.key_parts, settings, config.model_dump(), stage.run.keywords])
    computed = []

    def build(folder):
        earlier = len(context.warnings)
        computed.append(summary := _compute(stage, config, context))
        _copy_outputs(stage, context.work, folder)
        record = summary, context.items, context.recorded_facts, context.read_settings, context.warnings[earlier:]
        (folder / "record").write_bytes(pickle.dumps(record))

    folder = build_once(f"{stage.name}-{key}", build)
    if computed:
        return computed[0]
    _copy_outputs(stage, folder, context.work)
    record = pickle.loads((folder / "record").read_bytes())  # noqa: S301 - written above
    summary, context.items, context.recorded_facts, context.read_settings, warnings = record
    for text in warnings:
        context.warn(text)
    return summary


def _copy_outputs(stage, source, target):
    target.mkdir(exist_ok=True)
    for name in map(output_name, stage.outputs):
        if (source / name).is_dir():
            shutil.copytree(source / name, target / name, dirs_exist_ok=True)
        else:
            shutil.copy(source / name, target / name)
