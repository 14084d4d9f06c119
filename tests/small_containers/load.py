"""What all loads have in common."""

import random

from crowd import Crowd
from trial import Threads

MIB = 1 << 20
NOISE = random.Random(1).randbytes(13 * MIB)


def content(number, size):
    """Up to 12 MiB that differ with the number, so that nobody has to keep what was written."""
    start = number * 4099 % MIB
    return NOISE[start : start + size]


class Load:
    """Its steps are called in this order. It presses on the nodes from `start` until `release`."""

    name = ""
    # For a load that takes nearly all that 256 MiB can give. Nodes that were once full have about 20 MiB less, and may refuse it.
    needs_new_nodes = False

    def __init__(self, trial):
        self.trial, self.cluster = trial, trial.cluster
        self.threads, self.crowds = Threads(trial), []

    def crowd(self, who=None):
        self.crowds.append(Crowd(self.trial, who or self.name))
        return self.crowds[-1]

    def await_gossip(self):
        """A node's limit for connections follows the other nodes' data by gossip, which may still tell of the last load."""
        self.trial.hold(2)

    def prepare(self):
        """Does what needs a cluster that isn't full yet."""

    def start(self):
        pass

    def wait_for_peak(self):
        pass

    def release(self):
        """Ends the load, and notes what its clients have got."""
        self.threads.stop()

    def close(self):
        """Also after a failure."""
        self.threads.stop()
        for crowd in self.crowds:
            crowd.close()
