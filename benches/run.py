#!/usr/bin/env python3
"""Runs `python3 -m benches` from any folder. `python3 benches/run.py --help` lists the suites."""

import os
import pathlib
import sys

root = pathlib.Path(__file__).resolve().parents[1]
# The working folder stays, because options may have relative paths. Python must not look for modules in it.
variables = {**os.environ, "PYTHONPATH": str(root), "PYTHONSAFEPATH": "1"}
os.execve(sys.executable, [sys.executable, "-B", "-m", "benches", *sys.argv[1:]], variables)
