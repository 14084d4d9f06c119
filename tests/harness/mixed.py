"""A cluster in the middle of an upgrade."""

import pathlib
import re
import subprocess
from collections.abc import Mapping

from tests.harness.cluster import Cluster

OLD_NODE = 3


class Mixed(Cluster):
    """Three nodes, of which the third runs the program `released`."""

    def __init__(self, program: str, released: str, work: str, has_faults: bool, variables: Mapping[str, str]) -> None:
        self.released = released
        super().__init__(program, work, has_faults, variables)

    def command(self, node: int) -> list[str]:
        """The command that runs a node."""
        return [self.released if node == OLD_NODE else self.program, *super().command(node)[1:]]

    def settings_file(self, node: int) -> pathlib.Path:
        """The old node's file lacks `keep`, because releases up to 0.7.0 take `off` for a folder."""
        shared = super().settings_file(node)
        if node != OLD_NODE:
            return shared
        own = self.work / "released.toml"
        own.write_text(re.sub(r"(?m)^keep *=.*\n", "", shared.read_text()))
        return own


def release_of(program: str) -> str:
    """The version of a program, such as 0.7.0."""
    return subprocess.run([program, "--version"], check=True, capture_output=True, text=True).stdout.split()[1]
