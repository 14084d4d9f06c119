"""Runs the loads, until the nodes are killed."""

import http.client
import threading
import time
import traceback
from collections.abc import Callable

from tests.drills.power_cuts.loads import Load
from tests.drills.power_cuts.nodes import Nodes
from tests.harness.checks import Failure
from tests.harness.client import Client, Refused


class Traffic:
    def __init__(self, nodes: Nodes, loads: list[Load]) -> None:
        self.nodes, self.stopping, self.failures = nodes, threading.Event(), []
        # When each step began and ended, with its repetitions after refusals.
        self.waits = []
        self.replied_at: list[float] = []
        self.threads = [
            threading.Thread(target=self.repeat, args=[it, step], daemon=True) for it in loads for step in it.steps
        ]
        for thread in self.threads:
            thread.start()

    def repeat(self, load: Load, step: Callable[[Client], float]) -> None:
        client, pause, began = Client(self.nodes, load.space), 0, time.time()
        while not self.stopping.wait(pause):
            try:
                pause = step(client)
                self.replied_at.append(time.time())
                self.waits.append((began, time.time()))
                began = time.time() + pause
            except (Refused, OSError, http.client.HTTPException):
                client.close()
                pause = 0.02
            except Exception as error:  # noqa: BLE001 - `stop` raises it in the drill's thread.
                self.failures.append(str(error) if isinstance(error, Failure) else traceback.format_exc())
                break
        self.waits.append((began, time.time()))
        client.close()

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        if self.failures:
            raise Failure("\n".join(self.failures))

    def replies_since(self, since: float) -> int:
        """The number of steps that have succeeded since this time."""
        return sum(at >= since for at in self.replied_at)

    def longest_wait(self, since: float, until: float) -> float:
        """The seconds for which some client got nothing done, in this time."""
        return max([0, *(min(ended, until) - max(began, since) for began, ended in self.waits)])
