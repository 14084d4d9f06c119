"""The tests in Python. Each runs from the repository's root as a module, such as `python3 -m tests.drills.zones`.

The folders `redis` and `http` must have no `__init__.py`. With one, they would hide PyPI's and Python's packages of
these names from a program that starts in this folder.
"""
