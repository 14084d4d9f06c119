"""Finds and runs other programs."""

import contextlib
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[2]
# Those that aren't named like their program.
DEBIAN_PACKAGES = {"perf": "linux-perf", "redis-benchmark": "redis-tools", "redis-cli": "redis-tools", "sidekiq": "ruby-sidekiq"}


class Failure(Exception):
    """Ends a suite with a message."""

    def __init__(self, message: str, exit_code: int = 1) -> None:
        super().__init__(message)
        self.exit_code = exit_code


def require(tool: str, advice: str = "") -> str:
    """The path of a program."""
    if path := shutil.which(tool):
        return path
    raise Failure(f"{tool} is missing: {advice or 'install the Debian package ' + DEBIAN_PACKAGES.get(tool, tool)}", exit_code=2)


def execute(*words: object, **how: Any) -> subprocess.CompletedProcess[str]:
    """Runs a program to its end, which must be a success."""
    command = [str(word) for word in words]
    how = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **how}
    ended = subprocess.run(command, text=True, errors="replace", **how)
    if ended.returncode != 0:
        last_lines = (ended.stderr or ended.stdout or "").splitlines()[-10:]
        raise Failure("\n".join([f"`{' '.join(command)}` ended with {ended.returncode}", *last_lines]))
    return ended


@contextlib.contextmanager
def running(*words: object, **how: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program beside the block, and no longer."""
    how = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, **how}
    with subprocess.Popen([str(word) for word in words], **how) as process:
        try:
            yield process
        finally:
            process.kill()


def exit_at_signals() -> None:
    """The first signal unwinds the program, which stops its servers. Later ones must not interrupt that."""
    signals = [it for it in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP) if signal.getsignal(it) != signal.SIG_IGN]

    def stop(number: int, _frame: object) -> None:
        for it in signals:
            signal.signal(it, signal.SIG_IGN)
        sys.exit(128 + number)

    for it in signals:
        signal.signal(it, stop)


def wait_until(is_true: Callable[[], object], what: str, pause: float = 0.1) -> None:
    """A server that can't be reached or refuses is asked again."""
    last_error = ""
    for _ in range(round(60 / pause)):
        try:
            if is_true():
                return
        except (OSError, Failure) as error:
            last_error = f": {error}"
        time.sleep(pause)
    raise Failure(f"gave up waiting for {what}{last_error}")


def wrk(url: str, connections: int, seconds: int, *arguments: object, strict: bool = True) -> dict[str, float]:
    """The figures of wrk.lua, which gets `arguments`. If `strict`, no request may fail."""
    load = ["-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", 10, "-s", ROOT / "benches/harness/wrk.lua"]
    line = execute("wrk", *load, url, "--", *arguments).stdout.partition("\nresult ")[2].strip()
    result = {name: float(value) for name, value in re.findall(r"(\w+)=(\S+)", line)}
    if not result.get("requests") or strict and result.get("failed"):
        raise Failure(f"requests failed: {line}")
    return result
