"""The jobs of applications, in a folder of files such as `celery.acknowledged` and `celery.done`.

A line has a job's name and a Unix time. Producers and workers append lines, while the test reads them.
"""

import collections
import pathlib
import time


def note_job(ledger: pathlib.Path, application: str, event: str, job: str) -> None:
    """Notes that `job` is "acknowledged" or "done" now."""
    with open(ledger / f"{application.lower()}.{event}", "a") as file:
        file.write(f"{job} {time.time()}\n")


def read_jobs(ledger: pathlib.Path, application: str, event: str) -> dict[str, list[float]]:
    """For each job, the times at which `event` was noted. A line that is still being written is left out."""
    file = ledger / f"{application.lower()}.{event}"
    times = collections.defaultdict(list)
    if file.exists():
        for line in file.read_text().split("\n")[:-1]:
            job, noted_at = line.split()
            times[job].append(float(noted_at))
    return dict(times)


def undone_jobs(ledger: pathlib.Path, application: str) -> set[str]:
    """The jobs that are acknowledged, and not done yet."""
    return read_jobs(ledger, application, "acknowledged").keys() - read_jobs(ledger, application, "done").keys()
