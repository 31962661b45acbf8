"""Stands in for the command `epitransfer`: fork_client.py SOCKET ARGUMENT...; see `fork_server`."""

import json
import os
import resource
import socket
import sys

REFUSED = b"refused"
# Shells, Make and pytest set them, and no library reads them when it is imported.
_HARMLESS = ("PATH", "PWD", "OLDPWD", "SHLVL", "_", "SHARED", "MAKE", "MFLAGS", "PYTEST_", "LINES", "COLUMNS")
_OF_OUR_MAKEFILES = (
    "JOBS",
    "OPTIONS",
    "WORKFLOW",
    "OUT",
    "CLONES",
    "SEASON",
    "SITES",
    "FLIGHT",
    "DATASET",
)


def describe_process():
    """What a fork cannot take over from its client, as JSON."""
    names = sorted(name for name in os.environ if not name.startswith(_HARMLESS) and name not in _OF_OUR_MAKEFILES)
    limits = [resource.getrlimit(getattr(resource, name)) for name in dir(resource) if name.startswith("RLIMIT_")]
    return json.dumps([[(name, os.environ[name]) for name in names], limits, sorted(os.sched_getaffinity(0))])


def _main(address, *arguments):
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
        server.connect(address)
        request = json.dumps([describe_process(), arguments, dict(os.environ)])
        socket.send_fds(server, [request.encode()], [0, 1, 2, os.open(".", os.O_RDONLY)])
        answer = server.recv(16)
    if answer == REFUSED:
        os.execv(sys.executable, [sys.executable, "-P", "-m", "epitransfer", *arguments])  # noqa: S606
    if (code := int(answer)) < 0:
        os.kill(os.getpid(), -code)
    return code


if __name__ == "__main__":
    sys.exit(_main(*sys.argv[1:]))
