"""What the suites share."""

from .jumpgate import DATABASE, NODES, Jumpgate
from .launcher import Launcher
from .options import add_common, add_number
from .redis import ask, command
from .table import Table, median_ratio, medians
from .tools import ROOT, Failure, execute, require, running, wait_until, wrk
from .usage import Meter, Processes, resident_bytes, sleeps

__all__ = [
    "DATABASE", "NODES", "ROOT", "Failure", "Jumpgate", "Launcher", "Meter", "Processes", "Table", "add_common", "add_number", "ask",
    "command", "execute", "median_ratio", "medians", "require", "resident_bytes", "running", "sleeps", "wait_until", "wrk",
]
