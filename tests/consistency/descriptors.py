"""Compares random sequences of open, dup, fork, lock, signal and close with a local file system.

    descriptors.py SEED SEQUENCES LOCAL MOUNT OTHER_MOUNT

Each step runs in a family of processes on the local file system, and in one on the mount. The
answers must be equal. The other mount may see a lock for a moment too long, but never too short.
At most one thread waits at a time, because the order among several is not defined.
"""

import collections
import ctypes
import errno
import fcntl
import multiprocessing
import os
import random
import select
import signal
import struct
import sys
import threading
import time
from pathlib import Path

SEED, SEQUENCES, LOCAL, MOUNT, OTHER_MOUNT = sys.argv[1:]
STEPS, PROCESSES, DESCRIPTORS, BYTES = 80, 3, 3, 4
PATIENCE = 60
PR_SET_CHILD_SUBREAPER = 36
LIBC = ctypes.CDLL(None, use_errno=True)
FLOCK = {"sh": fcntl.LOCK_SH, "ex": fcntl.LOCK_EX, "un": fcntl.LOCK_UN}
MODES = {"sh": fcntl.F_RDLCK, "ex": fcntl.F_WRLCK, "un": fcntl.F_UNLCK}
COMMANDS = {
    "posix": (fcntl.F_SETLK, fcntl.F_SETLKW, fcntl.F_GETLK),
    "ofd": (fcntl.F_OFD_SETLK, fcntl.F_OFD_SETLKW, fcntl.F_OFD_GETLK),
}
LAYOUT = "hhqqi0q"


def record(mode, first, length):
    return struct.pack(LAYOUT, MODES[mode], os.SEEK_SET, first, length, 0)


def lock(file, kind, mode, first=0, length=0, waits=False):
    # Through the C library, because Python repeats an interrupted call.
    if kind == "flock":
        result = LIBC.flock(file, FLOCK[mode] | (0 if waits else fcntl.LOCK_NB))
    else:
        result = LIBC.fcntl(file, COMMANDS[kind][waits], record(mode, first, length))
    return errno.errorcode[ctypes.get_errno()] if result else "ok"


def conflict(file, kind, mode, first, length):
    found = fcntl.fcntl(file, COMMANDS[kind][2], record(mode, first, length))
    return struct.unpack(LAYOUT, found)[0]


def look(file):
    """Returns for each byte, and for flock, 0 if it is free, 1 if shared, and 2 if exclusive."""
    levels = [fcntl.F_UNLCK, fcntl.F_RDLCK, fcntl.F_WRLCK]
    found = [levels.index(conflict(file, "ofd", "ex", at, 1)) for at in range(BYTES)]
    modes = enumerate(["ex", "sh", "un"])
    found.append(next(level for level, mode in modes if lock(file, "flock", mode) == "ok"))
    lock(file, "flock", "un")
    return found


class Member:
    """The steps, in the process that carries them out."""

    def __init__(self, path, pipes):
        self.path, self.pipes, self.files = path, pipes, {}

    def serve(self, number):
        self.pipe = self.pipes[number]
        self.pipe.send(os.getpid())
        try:
            while True:
                name, *arguments = self.pipe.recv()
                self.pipe.send(getattr(self, name)(*arguments))
        except OSError as error:
            self.pipe.send(repr(error))
        finally:
            os._exit(1)

    def open(self, slot):
        self.files[slot] = os.open(self.path, os.O_RDWR)

    def dup(self, slot, new):
        self.files[new] = os.dup(self.files[slot])

    def close(self, slot):
        os.close(self.files.pop(slot))

    def fork(self, number):
        if os.fork() == 0:
            self.serve(number)

    def lock(self, slot, *request):
        return lock(self.files[slot], *request)

    def test(self, slot, *request):
        return "free" if conflict(self.files[slot], *request) == fcntl.F_UNLCK else "locked"

    def wait(self, slot, *request):
        def call():
            self.result = lock(self.awaited, *request, waits=True)

        self.awaited, self.result = self.files[slot], "waits"
        self.thread = threading.Thread(target=call)
        self.thread.start()

    def signal(self):
        signal.pthread_kill(self.thread.ident, signal.SIGUSR1)

    def outcome(self, must_end):
        """Returns the result of the wait, as soon as its thread has ended or sleeps in the call."""
        call = Path(f"/proc/self/task/{self.thread.native_id}/syscall")
        while self.thread.is_alive():
            try:
                if not must_end and call.read_text().split()[1:2] == [hex(self.awaited)]:
                    break
            except OSError:
                pass
            self.thread.join(0.001)
        return self.result


class Family:
    """The processes on one file."""

    def __init__(self, path, others):
        self.pipes, theirs = zip(*(multiprocessing.Pipe() for _ in range(PROCESSES)))
        self.processes = {}
        if os.fork() == 0:
            # So each process ends with this script.
            for family in [self, *others]:
                for pipe in family.pipes:
                    pipe.close()
            Member(path, theirs).serve(0)
        self.adopt(0)

    def answer(self, number):
        assert self.pipes[number].poll(PATIENCE), "the call hangs"
        return self.pipes[number].recv()

    def adopt(self, number):
        self.processes[number] = os.pidfd_open(self.answer(number))

    def do(self, number, name, *arguments):
        if name == "kill":
            process = self.processes.pop(number)
            signal.pidfd_send_signal(process, signal.SIGKILL)
            assert select.select([process], [], [], PATIENCE)[0], "the process does not end"
            return os.close(process)
        self.pipes[number].send((name, *arguments))
        answer = self.answer(number)
        if name == "fork":
            self.adopt(*arguments)
        return answer


Waiter = collections.namedtuple("Waiter", "process slot kind")


class Sequence:
    def __init__(self, number):
        self.choices, self.steps = random.Random(f"{SEED} {number}"), []
        paths = [Path(top, str(number)) for top in (LOCAL, MOUNT, OTHER_MOUNT)]
        for path in paths[:2]:
            path.touch()
        self.local = Family(paths[0], [])
        self.mounted = Family(paths[1], [self.local])
        self.views = [os.open(path, os.O_RDWR) for path in paths[::2]]
        self.slots, self.waiter = {0: set()}, None
        # Locks meet more often if a sequence has fewer kinds.
        self.kinds = self.choices.choice([["flock"], ["ofd"], ["posix", "ofd"], ["flock", *COMMANDS]])

    def do(self, *step):
        self.steps.append(step)
        expected, found = (family.do(*step) for family in (self.local, self.mounted))
        assert found == expected, f"the mount answers {found}, not {expected}"
        TALLY[f"{step[1]} {expected or ''}".strip()] += 1
        if self.waiter:
            expected = self.local.do(self.waiter.process, "outcome", False)
            found = self.mounted.do(self.waiter.process, "outcome", expected != "waits")
            assert found == expected, f"the wait on the mount: {found}, not {expected}"
            if expected != "waits":
                self.waiter = None
                TALLY[f"wait {expected} after {step[1]}"] += 1

    def look(self):
        self.steps.append("look")
        expected, began = look(self.views[0]), time.monotonic()
        while (found := look(self.views[1])) != expected:
            is_late = all(level >= least for level, least in zip(found, expected))
            is_in_time = time.monotonic() < began + PATIENCE
            assert is_late and is_in_time, f"the other mount sees {found}, not {expected}"

    def lock(self, process, slot, name):
        kind, first = self.choices.choice(self.kinds), self.choices.randrange(BYTES)
        mode = self.choices.choice(["sh", "ex", "ex"] + ["un"] * (name == "lock"))
        length = self.choices.randrange(BYTES - first + 1)
        if kind == "flock":
            # The conversion of a flock is not atomic, so it must not race with a wait.
            is_awaited = self.waiter and self.waiter.kind == kind
            if name == "wait" or is_awaited:
                self.do(process, "lock", slot, kind, "un")
            if name == "test" or is_awaited:
                return
        if name == "wait":
            self.waiter = Waiter(process, slot, kind)
        self.do(process, name, slot, kind, mode, first, length)

    def step(self):
        choose, waiter = self.choices.choice, self.waiter
        process = choose(sorted(self.slots))
        used = self.slots[process]
        slot, new = choose(sorted(used) or [None]), min(set(range(DESCRIPTORS + 1)) - used)
        child = min(set(range(PROCESSES + 1)) - set(self.slots))
        has_room = new < DESCRIPTORS
        weights = {
            "open": 5 * has_room,
            "dup": 1 * (has_room and bool(used)),
            "close": 5 * (bool(used) and (waiter or ())[:2] != (process, slot)),
            "fork": 1 * (child < PROCESSES),
            "kill": 1 * (len(self.slots) > 1),
            "lock": 8 * bool(used),
            "test": 2 * bool(used),
            "wait": 3 * (bool(used) and not waiter),
            "signal": 1 * bool(waiter),
            "look": 2,
        }
        [name] = self.choices.choices(list(weights), list(weights.values()))
        if name == "open":
            used.add(new)
            self.do(process, name, new)
        elif name == "dup":
            used.add(new)
            self.do(process, name, slot, new)
        elif name == "close":
            used.remove(slot)
            self.do(process, name, slot)
        elif name == "fork":
            self.slots[child] = set(used)
            self.do(process, name, child)
        elif name == "kill":
            self.kill(process)
        elif name == "signal":
            self.do(waiter.process, name)
        elif name == "look":
            self.look()
        else:
            self.lock(process, slot, name)

    def kill(self, process):
        del self.slots[process]
        if self.waiter and self.waiter.process == process:
            self.waiter = None
        self.do(process, "kill")

    def run(self):
        for _ in range(STEPS):
            self.step()
        for process in sorted(self.slots):
            self.kill(process)
            self.look()
        for view in self.views:
            os.close(view)


TALLY = collections.Counter()
signal.signal(signal.SIGUSR1, lambda *_: None)
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
LIBC.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
for number in range(int(SEQUENCES)):
    sequence = Sequence(number)
    try:
        sequence.run()
    except AssertionError:
        print(f"sequence {number}, with process and step:", *sequence.steps, sep="\n")
        raise
print(dict(sorted(TALLY.items())))
assert TALLY["lock ok"] and TALLY["lock EAGAIN"], "the locks have never met"
