"""Loads a server over HTTP with wrk."""

import re

from tests.harness.checks import Failure
from tests.harness.processes import ROOT, execute


def wrk(url: str, connections: int, seconds: int, *arguments: object, strict: bool = True) -> dict[str, float]:
    """The figures of wrk.lua, which gets `arguments`. If `strict`, no request may fail."""
    load = ["-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", 10, "-s", ROOT / "benches/measuring/wrk.lua"]
    line = execute("wrk", *load, url, "--", *arguments).stdout.partition("\nresult ")[2].strip()
    result = {name: float(value) for name, value in re.findall(r"(\w+)=(\S+)", line)}
    if not result.get("requests") or strict and result.get("failed"):
        raise Failure(f"requests failed: {line}")
    return result
