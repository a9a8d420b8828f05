"""Loses the kept data of two open files. Then others take their reports, and the worker is replaced twice."""

import errno
import os
import signal
import subprocess
import sys

import holds

HERE, THERE, CTL = sys.argv[1:]


def run(*words):
    return subprocess.run(words, check=False, capture_output=True, text=True)


def worker():
    return int(holds.until("a worker", lambda: run(CTL, "mount", "--worker", HERE).stdout))


def result(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return error.errno
    return 0


names = ["synced", "closed"]
synced, closed = files = [os.open(f"{HERE}/{name}", os.O_CREAT | os.O_WRONLY) for name in names]
first = worker()
for file in files:
    for _ in range(10):
        os.pwrite(file, bytes(8192), 0)
    os.fsync(file)
# A child would close these files, and so wait for the held data.
rival = subprocess.Popen(["sh", "-c", "read go; echo new | tee -a synced closed"], cwd=THERE, stdin=subprocess.PIPE)
for _ in range(10):
    for file in files:
        os.pwrite(file, bytes(8192), 0)
with holds.Hold(HERE, "kept-data") as kept:
    for file in files:
        os.pwrite(file, b"lost", 0)
    kept.await_arrival()
    holds.halt(first)
    rival.communicate(b"\n")
    os.kill(first, signal.SIGCONT)

for words in ([f"{HERE}/synced"], [f"{HERE}/closed"], ["-f", HERE]):
    assert run("sync", *words).returncode != 0, words
assert run(CTL, "mount", "--upgrade", HERE).returncode == 0
second = worker()
holds.halt(second, signal.SIGKILL)
holds.until("the next worker", lambda: worker() != second)

assert [result(os.fsync, synced) for _ in range(2)] == [errno.EIO, 0]
assert result(os.close, synced) == 0
assert result(os.close, closed) == errno.EIO
