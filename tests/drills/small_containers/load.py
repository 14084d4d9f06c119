"""What all loads have in common."""

import random

from tests.drills.small_containers.crowd import Crowd
from tests.drills.small_containers.trial import Threads, Trial

MIB = 1 << 20
NOISE = random.Random(1).randbytes(13 * MIB)


def content(number: int, size: int) -> bytes:
    """Up to 12 MiB that differ with the number, so that nobody has to keep what was written."""
    start = number * 4099 % MIB
    return NOISE[start : start + size]


class Load:
    """Its steps are called in this order. It presses on the nodes from `start` until `release`."""

    name = ""
    # For a load that takes nearly all that 256 MiB can give. Nodes that were once full have about 20 MiB less, and may
    # refuse it.
    needs_new_nodes = False

    def __init__(self, trial: Trial) -> None:
        self.trial, self.cluster = trial, trial.cluster
        self.threads, self.crowds = Threads(trial), []

    def crowd(self, who: str | None = None) -> Crowd:
        self.crowds.append(Crowd(self.trial, who or self.name))
        return self.crowds[-1]

    def await_gossip(self) -> None:
        """A node's limit for connections follows the other nodes' data by gossip, which may still tell of the last
        load.
        """
        self.trial.hold(2)

    def prepare(self) -> None:
        """Does what needs a cluster that isn't full yet."""

    def start(self) -> None:
        pass

    def wait_for_peak(self) -> None:
        pass

    def release(self) -> None:
        """Ends the load, and notes what its clients have got."""
        self.threads.stop()

    def close(self) -> None:
        """Also after a failure."""
        self.threads.stop()
        for crowd in self.crowds:
            crowd.close()
