"""Starts the workers and clients of the applications."""

import os
import pathlib
import signal
import subprocess
import sys
import threading
import time

FOLDER = pathlib.Path(__file__).resolve().parent
FILES = {
    "Celery": "celery_jobs.py",
    "RQ": "rq_jobs.py",
    "Dramatiq": "dramatiq_jobs.py",
    "Django Channels": "channels_layers.py",
    "Sidekiq": "sidekiq_jobs.rb",
}


def log_of(application, ledger, task):
    return pathlib.Path(ledger) / f"{application.lower()}.{task}.log"


def start(application, store, ledger, task, *arguments):
    file = str(FOLDER / FILES[application])
    if application == "Sidekiq":
        command = ["sidekiq", "-r", file] if task == "work" else ["ruby", file, task, *arguments]
    else:
        command = [sys.executable, file, task, *arguments]
    environment = {**os.environ, "STORE": store, "LEDGER": str(ledger), "PYTHONDONTWRITEBYTECODE": "1"}
    with open(log_of(application, ledger, task), "ab") as log:
        return subprocess.Popen(command, cwd=FOLDER, env=environment, stdout=log, stderr=log, start_new_session=True)


def kill(process):
    """Ends a process and those that it has started."""
    try:
        os.killpg(process.pid, signal.SIGKILL)
    except ProcessLookupError:
        pass
    process.wait()


class Worker(threading.Thread):
    """Starts a worker again when it has ended, as a service manager does."""

    def __init__(self, application, store, ledger):
        super().__init__(daemon=True)
        self.spawn = lambda: start(application, store, ledger, "work")
        self.process, self.exits, self.has_ended = self.spawn(), [], threading.Event()
        self.start()

    def run(self):
        while not self.has_ended.wait(1):
            if self.process.poll() is not None:
                self.exits.append(time.time())
                kill(self.process)
                self.process = self.spawn()
        kill(self.process)

    @property
    def restarts(self):
        return len(self.exits)

    def end(self):
        self.has_ended.set()
        self.join()
