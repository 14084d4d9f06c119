"""Finds, runs and ends other programs."""

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

from tests.harness.checks import Failure

# Of the repository.
ROOT = pathlib.Path(__file__).resolve().parents[2]
# Those that aren't named like their program.
DEBIAN_PACKAGES = {
    "perf": "linux-perf",
    "redis-benchmark": "redis-tools",
    "redis-cli": "redis-tools",
    "sidekiq": "ruby-sidekiq",
}


def require(tool: str, advice: str = "") -> str:
    """The path of a program. If it is missing, a `Failure` with the exit code 2 gives `advice`, or names a package."""
    if path := shutil.which(tool):
        return path
    advice = advice or f"install the Debian package {DEBIAN_PACKAGES.get(tool, tool)}"
    raise Failure(f"{tool} is missing: {advice}", exit_code=2)


def execute(*words: object, **options: Any) -> subprocess.CompletedProcess[str]:
    """Runs a program to its end, which must be a success. `options` are those of `subprocess.run`."""
    command = [str(word) for word in words]
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options}
    ended = subprocess.run(command, text=True, errors="replace", check=False, **options)
    if ended.returncode != 0:
        last_lines = (ended.stderr or ended.stdout or "").splitlines()[-10:]
        raise Failure("\n".join([f"`{' '.join(command)}` ended with {ended.returncode}", *last_lines]))
    return ended


@contextlib.contextmanager
def running(*words: object, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program beside the block, and no longer. `options` are those of `subprocess.Popen`."""
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, **options}
    with subprocess.Popen([str(word) for word in words], **options) as process:
        try:
            yield process
        finally:
            process.kill()


def kill(process: subprocess.Popen[Any]) -> None:
    """Kills a process, and waits for its end."""
    process.kill()
    process.wait()


def kill_group(process: subprocess.Popen[Any]) -> None:
    """Kills a process that was started with `start_new_session`, and those that it has started."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def exit_at_signals() -> None:
    """The first signal unwinds the program, which stops its servers. Later ones must not interrupt that."""
    ending = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    handled = [number for number in ending if signal.getsignal(number) != signal.SIG_IGN]

    def stop(received: int, _frame: object) -> None:
        for number in handled:
            signal.signal(number, signal.SIG_IGN)
        sys.exit(128 + received)

    for number in handled:
        signal.signal(number, stop)
