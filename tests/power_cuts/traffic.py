"""Runs the loads, until the nodes are killed."""

import contextlib
import http.client
import threading
import time
import traceback

from harness import Failure
from loads import Client, Refused
from servers import PATIENCE


class Traffic:
    def __init__(self, nodes, loads):
        self.nodes, self.stopping, self.failures = nodes, threading.Event(), []
        # When each step began and ended, with its repetitions after refusals.
        self.waits = []
        self.threads = [threading.Thread(target=self.repeat, args=[it, step], daemon=True) for it in loads for step in it.steps]
        for thread in self.threads:
            thread.start()

    def repeat(self, load, step):
        client, pause, began = Client(self.nodes, load.space), 0, time.time()
        while not self.stopping.wait(pause):
            try:
                pause = step(client)
                self.waits.append((began, time.time()))
                began = time.time() + pause
            except (Refused, OSError, http.client.HTTPException):
                client.close()
                pause = 0.02
            except Exception as error:
                self.failures.append(str(error) if isinstance(error, Failure) else traceback.format_exc())
                break
        self.waits.append((began, time.time()))
        client.close()

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join()
        if self.failures:
            raise Failure("\n".join(self.failures))

    def longest_wait(self, since, until):
        """The seconds for which some client got nothing done, in this time."""
        return max([0, *(min(ended, until) - max(began, since) for began, ended in self.waits)])


def insist(nodes, space, act, *arguments):
    """Calls `act` with a client, and again after a refusal."""
    end = time.monotonic() + PATIENCE
    while True:
        with contextlib.closing(Client(nodes, space)) as client:
            try:
                return act(client, *arguments)
            except Refused as error:
                if time.monotonic() > end:
                    raise Failure(f"a client is refused for {PATIENCE:.0f} s: {error}") from error
        time.sleep(0.05)
