"""Starts the workers and clients of the applications."""

import os
import pathlib
import subprocess
import sys
import threading
import time

from tests.harness.processes import ROOT, kill_group

FOLDER = pathlib.Path(__file__).resolve().parent
FILES = {
    "Celery": "celery_jobs.py",
    "RQ": "rq_jobs.py",
    "Dramatiq": "dramatiq_jobs.py",
    "Django Channels": "channels_layers.py",
    "Sidekiq": "sidekiq_jobs.rb",
}


def log_of(application: str, ledger: pathlib.Path, task: str) -> pathlib.Path:
    return pathlib.Path(ledger) / f"{application.lower()}.{task}.log"


def start(application: str, store: str, ledger: pathlib.Path, task: str, *arguments: str) -> subprocess.Popen[bytes]:
    file = str(FOLDER / FILES[application])
    if application == "Sidekiq":
        command = ["sidekiq", "-r", file] if task == "work" else ["ruby", file, task, *arguments]
    else:
        command = [sys.executable, "-B", "-m", f"{__package__}.{pathlib.Path(file).stem}", task, *arguments]
    environment = {**os.environ, "STORE": store, "LEDGER": str(ledger)}
    with open(log_of(application, ledger, task), "ab") as log:
        return subprocess.Popen(command, cwd=ROOT, env=environment, stdout=log, stderr=log, start_new_session=True)


class Worker(threading.Thread):
    """Starts a worker again when it has ended, as a service manager does."""

    def __init__(self, application: str, store: str, ledger: pathlib.Path) -> None:
        super().__init__(daemon=True)
        self.spawn = lambda: start(application, store, ledger, "work")
        self.process, self.exits, self.has_ended = self.spawn(), [], threading.Event()
        self.start()

    def run(self) -> None:
        while not self.has_ended.wait(1):
            if self.process.poll() is not None:
                self.exits.append(time.time())
                kill_group(self.process)
                self.process = self.spawn()
        kill_group(self.process)

    @property
    def restarts(self) -> int:
        return len(self.exits)

    def end(self) -> None:
        self.has_ended.set()
        self.join()
