"""Lets scripts and Makefiles under test run each command in a fork of one process that has loaded the program.

The fork has the arguments, folder and streams of its client, and is killed with it. A client with other variables or
limits than the server's starts the real program.
"""

import importlib
import json
import os
import select
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.servers import fork_client

_LONGEST_REQUEST = 1 << 18


@contextmanager
def forked_commands():
    """A folder for PATH, with an `epitransfer` that starts at once. Outside Linux, it is the real one."""
    if sys.platform != "linux":
        yield Path(sys.executable).parent
        return
    with TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address := f"{folder}/socket")
        listener.listen()
        program = Path(folder, "epitransfer")
        client = shlex.join([sys.executable, "-I", "-S", fork_client.__file__, address])
        program.write_text(f'#!/bin/sh\nexec {client} "$@"\n')
        program.chmod(0o755)
        command = [sys.executable, "-m", __name__, str(listener.fileno())]
        # A stream that began as a file would try to seek in the pipe of a client.
        streams = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        options = {"cwd": Path(__file__).parents[3], "env": os.environ, "pass_fds": [listener.fileno()]}
        with subprocess.Popen(command, **options, **streams) as server:
            # If the server dies, clients then fail instead of waiting.
            listener.close()
            try:
                yield Path(folder)
            finally:
                server.terminate()


def _serve(listener):
    """Loads the program for its first client. Ends with the process that holds its standard input."""
    own = fork_client.describe_process()
    if sys.stdin in _wait(listener, {}):
        return
    importlib.import_module("tests.support.preloaded")
    running = {}  # by the client: the process number of its fork, and a descriptor that is ready when this has ended
    while sys.stdin not in (ready := _wait(listener, running)):
        for client, (fork, end) in list(running.items()):
            if client in ready or end in ready:
                _finish(client, fork)
                os.close(end)
                del running[client]
        if listener in ready:
            client = listener.accept()[0]
            if fork := _start(client, own):
                running[client] = fork, os.pidfd_open(fork)
    for client, (fork, _) in running.items():
        _finish(client, fork)


def _wait(listener, running):
    return select.select([sys.stdin, listener, *running, *(end for _, end in running.values())], [], [])[0]


def _start(client, own):
    """The process number of the fork; None if the client is gone, or must start the program itself."""
    request, descriptors, *_ = socket.recv_fds(client, _LONGEST_REQUEST, 4)
    process, *command = json.loads(request or "[null]")
    fork = os.fork() if process == own else None
    if fork == 0:
        _run_command(descriptors, *command)
    for descriptor in descriptors:
        os.close(descriptor)
    if fork is None:
        _answer(client, fork_client.REFUSED)
    return fork


def _finish(client, fork):
    """Either the fork or its client has ended."""
    os.kill(fork, signal.SIGKILL)
    code = os.waitstatus_to_exitcode(os.waitpid(fork, 0)[1])
    _answer(client, b"%d" % code)


def _answer(client, message):
    with client, suppress(OSError):
        client.send(message)


def _run_command(descriptors, arguments, variables):
    """Never returns: `main` raises SystemExit, and Python ends as usual."""
    *streams, folder = descriptors
    os.fchdir(folder)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
    os.environ.update(variables)
    sys.argv = ["epitransfer", *arguments]
    importlib.import_module("epitransfer.stages.commands.app").main()


if __name__ == "__main__":
    _serve(socket.socket(fileno=int(sys.argv[1])))
