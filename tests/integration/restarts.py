"""Runs programs on a mount that is paused, upgraded or killed.

    restarts.py pause|upgrade|kill COUNT DIRECTORY OTHER_VIEW MOUNT_POINT MINISTRYCTL

COUNT is the number of rounds, or the seconds of a pause. Only a kill may cause errors. Whatever a
sync has confirmed must be in the other view afterwards.
"""

import fcntl
import itertools
import mmap
import multiprocessing
import os
import random
import signal
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from holds import until

MODE, COUNT, HERE, THERE, MOUNT, CTL = sys.argv[1:]
HERE, THERE = Path(HERE), Path(THERE)
FAILED = 3
PATIENCE = 100


def record(number):
    return b"%0199d\n" % number


# Each load yields the numbers that it has made durable since its last step.
def appends(numbers):
    file = os.open(HERE / "log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    while True:
        batch = list(itertools.islice(numbers, 9))
        for number in batch:
            assert os.write(file, record(number)) == 200
            # Sleep: a disturbance must often meet writes that are not synced.
            time.sleep(0.003)
        os.fsync(file)
        yield batch


def closed_files(numbers):
    for number in numbers:
        path = HERE / "files" / str(number)
        path.write_bytes(record(number) * 30)
        # Sleep: a disturbance must often meet a closed file that is not synced.
        time.sleep(0.01)
        with path.open("rb") as file:
            os.fsync(file.fileno())
        yield [number]


def database(numbers):
    base = sqlite3.connect(HERE / "base", isolation_level=None, timeout=PATIENCE)
    base.executescript("pragma journal_mode=wal; create table if not exists t(n primary key)")
    for number in numbers:
        base.execute("insert into t values (?)", [number])
        yield [number]


def mapping(numbers):
    file = os.open(HERE / "mapped", os.O_RDWR)
    memory = mmap.mmap(file, 0)
    for number in numbers:
        memory[:200] = record(number)
        # Sleep: a disturbance must often meet a dirty page.
        time.sleep(0.02)
        memory.flush()
        assert os.pread(file, 200, 0) == record(number)
        yield []


def holder(numbers):
    file = os.open(HERE / "locked", os.O_RDWR | os.O_CREAT)
    fcntl.flock(file, fcntl.LOCK_EX)
    for number in numbers:
        os.pwrite(file, record(number), 0)
        yield []
        assert os.pread(file, 200, 0) == record(number), "two have the lock"


def removed(numbers):
    content = record(next(numbers)) * 5000
    with tempfile.TemporaryFile(dir=HERE, buffering=0) as file:
        file.write(content)
        os.fsync(file.fileno())
        while True:
            assert os.pread(file.fileno(), 9000, 500_000) == content[500_000:509_000]
            yield []


def waiter():
    with (HERE / "locked").open("r+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.write(b"waiter")


def start(work):
    def guarded():
        try:
            work()
        except (OSError, sqlite3.OperationalError):
            if MODE != "kill":
                raise
            os._exit(FAILED)

    process = multiprocessing.get_context("fork").Process(target=guarded, daemon=True)
    process.start()
    return process


def has_ended(process):
    if process.exitcode is not None:
        assert MODE == "kill", f"a program has ended with {process.exitcode}"
        assert process.exitcode in (0, FAILED, -signal.SIGBUS), process.exitcode
    return process.exitcode is not None


class Load:
    def __init__(self, steps):
        self.steps, self.first = steps, 0
        self.confirmed = os.memfd_create("confirmed")
        self.last, self.longest = (multiprocessing.RawValue("d") for _ in range(2))
        self.process = start(self.run)

    def run(self):
        for batch in self.steps(itertools.count(self.first)):
            os.write(self.confirmed, b"".join(b"%d " % number for number in batch))
            self.longest.value = max(self.longest.value, time.monotonic() - self.last.value)
            self.last.value = time.monotonic()
            # Sleep: leaves the cores to the other loads.
            time.sleep(0.01)

    def has_worked_since(self, moment):
        if has_ended(self.process):
            self.first += 10**6
            self.process = start(self.run)
        return self.last.value > moment

    def end(self):
        has_ended(self.process)
        self.process.kill()
        self.process.join()
        return {int(word) for word in os.pread(self.confirmed, 1 << 26, 0).split()}


def await_progress(loads):
    began = time.monotonic()
    while idle := [load.steps for load in loads if not load.has_worked_since(began + 0.1)]:
        assert time.monotonic() < began + PATIENCE, f"{idle} hang"
        # Sleep: the pause between two looks.
        time.sleep(0.01)


def worker():
    ask = [CTL, "mount", "--worker", MOUNT]
    return int(until("a worker serves", lambda: subprocess.run(ask, capture_output=True, check=False).stdout))


def disturb():
    old = worker()
    if MODE == "upgrade":
        subprocess.run([CTL, "mount", "--upgrade", MOUNT], check=True)
        assert worker() != old
    elif MODE == "kill":
        os.kill(old, signal.SIGKILL)
    else:
        os.kill(old, signal.SIGSTOP)
        # Sleep: the length of the pause is what the test is about.
        time.sleep(int(COUNT))
        os.kill(old, signal.SIGCONT)


def main():
    (HERE / "files").mkdir()
    (HERE / "mapped").write_bytes(bytes(8192))
    loads = [Load(of) for of in (appends, closed_files, database, mapping, holder, removed)]
    await_progress(loads)
    waiting, pauses = start(waiter), []
    for _ in range(1 if MODE == "pause" else int(COUNT)):
        # Sleep: each disturbance meets the loads at other steps.
        time.sleep(random.uniform(0.05, 0.3))
        for load in loads:
            load.longest.value = 0
        disturb()
        await_progress(loads)
        pauses.append(max(load.longest.value for load in loads))
        if has_ended(waiting):
            waiting = start(waiter)
    # Sleep: by then, the cluster would have freed the removed file.
    time.sleep(3)
    await_progress(loads)
    appended, closed, inserted, *_ = (load.end() for load in loads)
    waiting.join(PATIENCE)
    assert (THERE / "locked").read_bytes().startswith(b"waiter")
    logged = [int(line) for line in (THERE / "log").read_bytes().splitlines()]
    assert (THERE / "log").read_bytes() == b"".join(map(record, sorted(set(logged))))
    assert appended <= set(logged)
    assert all((THERE / "files" / str(of)).read_bytes() == record(of) * 30 for of in closed)
    base = sqlite3.connect(THERE / "base")
    assert base.execute("pragma integrity_check").fetchall() == [("ok",)]
    assert inserted <= {number for (number,) in base.execute("select n from t")}
    print(f"{MODE}: longest step, median {statistics.median(pauses):.2f} s, max {max(pauses):.2f} s")


main()
