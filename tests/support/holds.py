"""Holds a mount's work at a named point, as hold.rs does, and waits for conditions."""

import os
import signal
import socket
import threading
import time
from concurrent.futures import Future
from pathlib import Path

PATIENCE = 60


def until(what, look):
    """Returns the first result of `look` that is true."""
    deadline = time.monotonic() + PATIENCE
    while not (found := look()):
        assert time.monotonic() < deadline, f"waited in vain: {what}"
        # Sleep: the pause between two looks.
        time.sleep(0.01)
    return found


class Hold:
    """An armed point of a mount. All work that comes there waits until the release, or the end of the `with` block."""

    def __init__(self, mount, point):
        self.path, self.first = Path(f"{mount}.holds", point), None
        self.listener = socket.socket(socket.AF_UNIX)
        self.listener.bind(str(self.path))
        self.listener.listen()
        self.listener.settimeout(PATIENCE)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.release()

    def await_arrival(self):
        self.first, _ = self.listener.accept()

    def await_next(self):
        """Lets the work go on that has arrived, and holds the next one instead."""
        self.first.close()
        self.await_arrival()

    def let_others_pass(self):
        """Holds only the work that has arrived first."""
        self.path.unlink(missing_ok=True)
        self.listener.close()

    def release(self):
        self.let_others_pass()
        if self.first:
            self.first.close()


def state_of(thread):
    return Path(f"/proc/{thread}/stat").read_text().rpartition(") ")[2][0]


def halt(process, how=signal.SIGSTOP):
    """Stops or kills a process. Its threads go on for a moment after the signal, so this waits."""

    def has_halted():
        try:
            return state_of(process) in "TZ"
        except (FileNotFoundError, ProcessLookupError):
            return True

    os.kill(process, how)
    until(f"{process} halts", has_halted)


class Call(Future):
    """A call in a thread of its own. A script that fails does not wait for it."""

    def __init__(self, function, *arguments, **named):
        def run():
            try:
                self.set_result(function(*arguments, **named))
            except (OSError, AssertionError) as error:
                self.set_exception(error)

        super().__init__()
        self.thread = threading.Thread(target=run, daemon=True)
        self.thread.start()

    def result(self, timeout=PATIENCE):
        return super().result(timeout)


def await_kernel_lock(thread):
    """Waits until a thread stays in one system call that takes no signals. That is how it waits for a directory's lock."""
    looks = []

    def waits():
        call = Path(f"/proc/{thread}/syscall").read_text()
        looks.append(state_of(thread) == "D" and call[0].isdigit() and call)
        return looks[-1] and looks[-3:] == 3 * looks[-1:]

    until(f"thread {thread} waits for a lock of the kernel", waits)
