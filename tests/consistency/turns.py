"""Eight processes take turns under one lock, and count them in its file.

    turns.py SEED TURNS flock|posix|ofd FILE...

Each FILE is the same file on another mount. Every other turn ends by closing it.
"""

import fcntl
import multiprocessing
import os
import random
import struct
import sys
import time

SEED, TURNS, KIND, *FILES = sys.argv[1:]
WORKERS = 8
EACH = -(-int(TURNS) // WORKERS)
PATIENCE = 100
holder = multiprocessing.RawValue("i")
done = multiprocessing.RawValue("q")


def lock(file, takes, waits):
    if KIND == "flock":
        mode = fcntl.LOCK_EX if takes else fcntl.LOCK_UN
        fcntl.flock(file, mode if waits else mode | fcntl.LOCK_NB)
        return
    commands = {
        "posix": (fcntl.F_SETLK, fcntl.F_SETLKW),
        "ofd": (fcntl.F_OFD_SETLK, fcntl.F_OFD_SETLKW),
    }
    mode = fcntl.F_WRLCK if takes else fcntl.F_UNLCK
    fcntl.fcntl(file, commands[KIND][waits], struct.pack("hhqqi0q", mode, os.SEEK_SET, 0, 8, 0))


def counted(file):
    return int.from_bytes(os.pread(file, 8, 0), "little")


def work(me):
    choices, path = random.Random(f"{SEED} {me}"), FILES[me % len(FILES)]
    file = os.open(path, os.O_RDWR)
    for turn in range(EACH):
        try:
            lock(file, takes=True, waits=choices.random() < 0.9)
        except BlockingIOError:
            lock(file, takes=True, waits=True)
        other, holder.value = holder.value, me
        assert other == 0, f"{KIND}: {me} has got the lock of {other} in turn {done.value}"
        count = counted(file)
        assert count == done.value, f"{KIND}: {me} reads {count} in turn {done.value}"
        if choices.random() < 0.1:
            # Sleep: some turns are long, so that others queue for the lock.
            time.sleep(choices.random() / 200)
        os.pwrite(file, (count + 1).to_bytes(8, "little"), 0)
        assert holder.value == me, f"{KIND}: {holder.value} has got the lock of {me}"
        done.value, holder.value = count + 1, 0
        if turn % 2:
            os.close(file)
            file = os.open(path, os.O_RDWR)
        else:
            lock(file, takes=False, waits=False)


def main():
    os.close(os.open(FILES[0], os.O_CREAT | os.O_EXCL))
    context, began = multiprocessing.get_context("fork"), time.monotonic()
    workers = [context.Process(target=work, args=[me + 1], daemon=True) for me in range(WORKERS)]
    for worker in workers:
        worker.start()
    seen, since = 0, began
    while any(ends := [worker.exitcode != 0 for worker in workers]):
        assert not any(worker.exitcode for worker in workers), "a worker has failed"
        if done.value != seen:
            seen, since = done.value, time.monotonic()
        assert time.monotonic() < since + PATIENCE, f"{sum(ends)} workers hang in turn {seen}"
        # Sleep: the pause between two looks.
        time.sleep(0.05)
    for path in FILES:
        assert counted(os.open(path, os.O_RDONLY)) == WORKERS * EACH
    print(f"{KIND}: {WORKERS * EACH} turns in {time.monotonic() - began:.1f} s")


main()
