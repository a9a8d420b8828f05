"""Checks a mount with kernel_cache=full.

Arguments: its path, that of another mount, and the checks. The first mount has hold points, and serves $METRICS.
$CTL is ministryctl. The file "wanted" asks the test for an event, which removes it afterwards.
"""

import ctypes
import os
import signal
import socket
import stat
import struct
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.request import urlopen

from holds import PATIENCE, Call, Hold, await_kernel_lock, halt, until

A, B = Path(sys.argv[1]), Path(sys.argv[2])
NAMES = ["renamed", "removed", "grown", "closed", "linked", "inner"]
ABSENT = ["new", "created"]
LOG = "grown"
# Seconds after which the kernel's short timeouts and the read lease have run out.
REST = 0.45
LIBC = ctypes.CDLL(None, use_errno=True)


def count(metric, label=""):
    lines = urlopen(f"http://{os.environ['METRICS']}/metrics").read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(metric) and label in line)


def requests():
    return sum(count("ministry_fuse_operation_seconds_count", label) for label in ["lookup", "getattr"])


def waits():
    """Returns the number of requests that have found their gate shut."""
    return count("ministry_fuse_kernel_waits_total")


def refusals(operation="getattr"):
    return count("ministry_fuse_errors_total", operation)


def worker():
    ask = [os.environ["CTL"], "mount", "--worker", A]
    return int(until("a worker serves", lambda: subprocess.run(ask, capture_output=True, check=False).stdout))


def upgrade():
    subprocess.run([os.environ["CTL"], "mount", "--upgrade", A], check=True, stdout=sys.stderr)


def rest():
    # Sleep: the kernel does not show when a timeout ends. A longer rest does no harm.
    time.sleep(REST)


def look(directory):
    def one(name):
        try:
            found = os.lstat(directory / name)
        except FileNotFoundError:
            return None
        return found.st_ino, found.st_mode, found.st_nlink, found.st_size, found.st_mtime_ns, found.st_ctime_ns

    return {name: one(name) for name in NAMES + ABSENT}


def prepare(name):
    here, there = A / name, B / name
    (there / "inner").mkdir(parents=True)
    for file in NAMES[:-1]:
        (there / file).write_text("old")
    warm(here)
    return here, there


def warm(here):
    """Returns when the names and files have long timeouts, so that they need no request after a rest."""

    def is_warm():
        for _ in range(3):
            look(here)
        rest()
        before = requests()
        seen = look(here)
        # One for the root, one for the directory, one for `inner`, and one for a file with two names.
        return requests() <= before + 3 + (seen["linked"][2] > 1)

    until(f"{here} gets long timeouts", is_warm)


def is_kept_absent(path):
    """Returns whether an absent name needs no lookup after a rest."""
    assert not path.exists()
    rest()
    with Hold(A, f"lookup-{path.name}"):
        return bool(wait([Call(path.exists)], 1).done)


def change(there):
    (there / "renamed").rename(there / "new")
    (there / "removed").unlink()
    (there / "created").touch()
    change_files(there)


def change_files(there):
    os.truncate(there / "grown", 9999)
    (there / "closed").chmod(0o600)
    os.link(there / "linked", there / "inner/link")


def compare(here, there):
    seen, real = look(here), look(there)
    assert seen == real, f"{here}: {seen} is not {real}"


def around(name, event):
    """Changes one directory and the files of another, while an event lasts."""
    (here, there), (files_here, files_there) = prepare(name), prepare(f"{name}-files")
    event(lambda: (change(there), change_files(files_there)))
    compare(here, there)
    compare(files_here, files_there)


def paused(work):
    process = worker()
    halt(process)
    try:
        return work()
    finally:
        os.kill(process, signal.SIGCONT)


def running():
    around("running", lambda work: work())


def resting():
    around("resting", lambda work: (rest(), work()))


def stopped():
    around("stopped", paused)


def asked_while_stopped():
    here, there = prepare("asked")
    opened, directory = os.open(here / "closed", os.O_RDONLY), os.open(here, os.O_RDONLY)
    for _ in range(3):
        os.fstat(opened)
    with ThreadPoolExecutor(8) as pool:

        def ask():
            change(there)
            asked = [
                pool.submit(lambda: not (here / "removed").exists()),
                pool.submit(lambda: os.stat("created", dir_fd=directory).st_size == 0),
                pool.submit(lambda: os.stat("grown", dir_fd=directory).st_size == 9999),
                pool.submit(lambda: stat.S_IMODE(os.fstat(opened).st_mode) == 0o600),
            ]
            assert not wait(asked, 0.2).done, "the kernel has answered alone"
            return asked

        assert all(answer.result() for answer in paused(ask))


def under_the_lock(name, point, call):
    """Holds a call at a request that it makes with its directory locked, and shuts the gate. Returns whether it was refused."""
    here, there = prepare(name)
    directory = os.open(here, os.O_RDONLY)
    rest()
    waited, refused = waits(), refusals()
    with Hold(A, point) as hold:
        locking = Call(call, here, directory)
        hold.await_arrival()
        hold.let_others_pass()
        os.truncate(there / "grown", 10)
        asked = Call((here / "grown").stat)
        until("the stat waits at the gate", lambda: waits() > waited)
    locking.result()
    assert asked.result().st_size == 10
    assert waits() >= waited + 2, f"{name}: the call has not met the shut gate"
    return refusals() > refused


def asked_under_the_lock():
    assert under_the_lock("path", "lookup-made", lambda here, _: (here / "made").mkdir())
    assert not under_the_lock("descriptor", "getattr", lambda _, directory: os.setxattr(directory, "user.made", b"1"))


def bound_under_the_lock():
    """The kernel does not repeat this call."""
    with socket.socket(socket.AF_UNIX) as listener:
        assert not under_the_lock("bound", "lookup-socket", lambda here, _: listener.bind(str(here / "socket")))


def locked_by_path():
    """This call locks a directory without passing its gate, also when it is repeated."""

    def call(_, directory):
        # No request comes before the lock on this path.
        os.setxattr(f"/proc/self/fd/{directory}", "user.made", b"1")

    assert under_the_lock("xattr", "getattr", call)


def behind_slow_lookups():
    """Lookups keep two directories of a path locked. The kernel would repeat a call for only one of them."""
    here, there = prepare("slow")
    until("the kernel keeps an absent name", lambda: is_kept_absent(here / "inner/new"))
    with Hold(A, "lookup-first") as first, Hold(A, "lookup-second") as second:
        lookups = [Call((here / name).exists) for name in ["first", "inner/second"]]
        first.await_arrival()
        second.await_arrival()
        for at in [there, there / "inner"]:
            (at / "new").mkdir()
        waited, refused = waits(), refusals()
        made = Call((here / "inner/made").write_text, "x")
        until("the call waits at the gate", lambda: waits() > waited)
        # Ten times as long as a call may wait at a gate that has no lookup.
        assert not wait([made], 0.5).done and refusals() == refused
    made.result()
    assert not any(lookup.result() for lookup in lookups)


def replaced_during_a_rename():
    """The kernel gives the new name the object that the old name had at its lookup. `truncate` asks for no attributes of it."""
    here, there = prepare("overtaken")
    refused = refusals("rename")
    with Hold(A, "lookup-target") as lookup, Hold(A, "rename") as rename:
        renamed = Call((here / "renamed").rename, here / "inner/target")
        lookup.await_arrival()
        emptied = Call(os.truncate, here / "inner/target", 0)
        await_kernel_lock(emptied.thread.native_id)
        lookup.release()
        rename.await_arrival()
        exchange(there / "grown", there / "renamed")
    renamed.result()
    assert isinstance(emptied.exception(PATIENCE), FileNotFoundError | None)
    assert (there / "grown").read_text() == "old", "a file was emptied that never had the name"
    assert refusals("rename") > refused, "the old name had no long timeout"


def looked_up_between_attempts():
    """Another thread looks the names up between the two attempts of a rename."""
    here, _ = prepare("between")
    directory, refused = os.open(here, os.O_PATH), refusals("rename")
    with Hold(A, "rename") as first_attempt:
        exchanged = Call(exchange, here / "renamed", here / "grown")
        first_attempt.await_arrival()
        # The second attempt looks each part of its path up again.
        with Hold(A, "lookup-between") as second_attempt:
            first_attempt.release()
            second_attempt.await_arrival()
            for name in 3 * ["renamed", "grown"]:
                os.stat(name, dir_fd=directory)
    exchanged.result()
    assert refusals("rename") == refused + 1


def renamed_beside_lookups():
    """Other threads look the names up between the two attempts of a rename, and the mount is replaced meanwhile."""
    here, there = A / "busy", B / "busy"
    pairs = [(Path(f"{number}/one"), Path(f"{number}/other")) for number in range(600)]
    for pair in pairs:
        (there / pair[0].parent).mkdir(parents=True)
        for name in pair:
            (there / name).touch()
    # Sleep: these recalls keep the directories without timeouts for a second.
    time.sleep(1)
    current = [pairs[0]]

    def look_up():
        while pair := current[0]:
            (here / pair[1]).stat()

    def rename():
        try:
            for pair in pairs:
                for _ in range(3):
                    (here / pair[0]).stat()
                current[0] = pair
                exchange(here / pair[0], here / pair[1])
        finally:
            current[0] = None

    with ThreadPoolExecutor(4) as pool:
        calls = [pool.submit(call) for call in [rename, look_up, look_up, look_up]]
        while not wait(calls, 0.1).done:
            upgrade()
        for call in calls:
            call.result()


def exchange(one, other):
    at_cwd, flag = -100, 2
    checked(LIBC.renameat2(at_cwd, bytes(one), at_cwd, bytes(other), flag))


def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


@contextmanager
def stalled_gate(name):
    """Rotates a log, while a rename has the lock of its directory and waits for that of another one."""
    here, there = prepare(name)
    with Hold(A, "mkdir") as hold:
        made = Call((here / "inner/made").mkdir)
        hold.await_arrival()
        renamed = Call((here / "renamed").rename, here / "inner/moved")
        await_kernel_lock(renamed.thread.native_id)
        (there / LOG).rename(there / "rotated")
        (there / LOG).touch()
        yield here
    made.result()
    renamed.result()


def after_a_repeated_call():
    """A repeated call that ends with a lookup does not make the next one of its thread look like a repetition."""

    def fail(here):
        with suppress(FileNotFoundError):
            (here / "new").chmod(0o600)

    def append(here):
        with (here / LOG).open("a") as log:
            log.write("line")

    with ThreadPoolExecutor(1) as caller:
        thread = caller.submit(threading.get_native_id).result()
        for name, call in [("repeated", fail), ("next", append)]:
            with stalled_gate(name) as here:
                refused = refusals()
                called = caller.submit(call, here)
                until(f"{name}: the call is refused", lambda before=refused: refusals() > before)
                # Its repetition passes the gate, and must look its name up.
                await_kernel_lock(thread)
            called.result(PATIENCE)
    assert (B / "next" / LOG).read_text() == "line"


def not_repeated():
    """The kernel would hand `ESTALE` to the caller of this one."""

    def watch(here):
        created = 0x100
        checked(LIBC.inotify_add_watch(LIBC.inotify_init(), bytes(here), created))

    with stalled_gate("watched") as here:
        waited = waits()
        watched = Call(watch, here)
        until("the call waits at the gate", lambda: waits() > waited)
        # Longer than the second after which an unknown call is refused.
        assert not wait([watched], 1.5).done, watched.exception()
    watched.result()


def copied_up():
    """An overlay locks its upper directory for an `open` without `O_CREAT`, and only then asks the gate."""
    lower, merged, upper = Path("lower").absolute(), Path("merged").absolute(), A / "upper"
    for directory in [lower / "inner", merged, upper, A / "work"]:
        directory.mkdir(parents=True)
    for number in range(3000):
        (lower / "inner" / str(number)).touch()
    options = f"lowerdir={lower},upperdir={upper},workdir={A / 'work'},volatile"
    subprocess.run(["mount", "-t", "overlay", "overlay", "-o", options, merged], check=True)
    is_done, waited = False, waits()

    def copy_up(first):
        for number in range(first, 3000, 6):
            if not is_done:
                assert not (merged / f"inner/absent{number}").exists()
                os.close(os.open(merged / "inner" / str(number), os.O_WRONLY))

    try:
        with ThreadPoolExecutor(6) as pool:
            copies = [pool.submit(copy_up, first) for first in range(6)]
            for _ in range(5):
                # Sleep: the last recall keeps the directory without timeouts for a second.
                time.sleep(1.3)
                paused(lambda: (os.utime(B / "upper/inner"), rest()))
            is_done = True
            assert not wait(copies, 30).not_done, "an open hangs"
            for copy in copies:
                copy.result()
        assert waits() > waited, "no open has met a shut gate"
    finally:
        subprocess.run(["umount", merged], check=True)


def crashed():
    def crash(work):
        os.kill(worker(), signal.SIGKILL)
        work()

    around("crashed", crash)


def crashed_with_acl():
    """The kernel keeps an inode with its ACL, although its name has no timeout."""
    here, there = prepare("acl")
    entries = [(1, 6, -1), (2, 4, 4321), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    directory = os.open(here, os.O_PATH)

    def may_read(name):
        os.seteuid(4321)
        try:
            return os.access(name, os.R_OK, dir_fd=directory, effective_ids=True)
        finally:
            os.seteuid(0)

    # After these recalls, names get no timeouts for a second.
    (there / "secret").touch()
    os.setxattr(there, "user.recalls", b"1")
    os.setxattr(there / "secret", "system.posix_acl_access", acl)
    held = os.open(here / "secret", os.O_PATH)
    assert may_read("secret")
    os.kill(worker(), signal.SIGKILL)
    other = acl.replace(struct.pack("<i", 4321), struct.pack("<i", 4322))
    os.setxattr(there / "secret", "system.posix_acl_access", other)
    (there / "secret").rename(there / "moved")
    warm(here)
    assert not may_read("moved")
    os.close(held)


def without_a_path():
    here, there = prepare("o-path")
    held = os.open(here / "grown", os.O_PATH)
    rest()
    with Hold(A, "gate-expiry") as expiry:
        (there / "new").touch()
        expiry.await_arrival()
        os.truncate(there / "grown", 10)
        assert os.fstat(held).st_size == 10


def upgraded():
    around("upgraded", lambda work: (upgrade(), work()))


def event():
    wanted = Path("wanted")
    wanted.touch()
    until("the test has caused the event", lambda: not wanted.exists())


def failed_over():
    around("failed-over", lambda work: (event(), work()))


def cut_off():
    around("cut-off", lambda work: (event(), work(), event()))


def changed_here():
    here, there = prepare("here")
    change(here)
    compare(here, there)
    changes = [
        lambda: (here / "new").write_text("more" * 9999),
        lambda: (here / "new").rename(here / "renamed"),
        lambda: (here / "inner/link").unlink(),
        lambda: os.setxattr(here / "grown", "user.x", b"x"),
        lambda: (here / "closed").rename(here / "grown"),
        lambda: (here / "removed").symlink_to("nowhere"),
    ]
    for one in changes:
        warm(here)
        one()
        seen = look(here)
        assert seen == look(there)


def moved_here_and_there():
    """A rename gives the new name the timeout of the old one."""
    here, there = prepare("moved")
    (here / "renamed").rename(here / "inner/moved")
    (there / "inner/moved").unlink()
    assert not (here / "inner/moved").exists()


def replaced_without_the_kernel():
    here, there = prepare("replaced")
    version = os.getxattr(here / "grown", "ministry.version")
    os.setxattr(here / "renamed", "ministry.replace", version + b" grown")
    compare(here, there)


def listed_before():
    """The rest of a listing is older than the leases under which the kernel gets it."""
    here, there = prepare("listed")
    names = [f"{number:0200}" for number in range(400)]
    for name in names:
        (there / name).touch()
    for entry in os.scandir(here):
        entry.stat()
    listing = os.scandir(here)
    next(listing)
    for name in names:
        (there / name).rename(there / "inner" / name)
    for name in names:
        warmed = [(here / "inner" / name).stat() for _ in range(2)]
        assert warmed[0].st_size == 0
    warm(here)
    assert list(listing)
    assert not any((here / name).exists() for name in names)


def own_directory():
    """The lease of an own directory lasts longer than that of a file in it."""
    here, there = prepare("own")
    directory = os.open(here, os.O_RDONLY)
    for number in range(8):
        (here / str(number)).touch()
    warm(here)
    with ThreadPoolExecutor() as pool:

        def ask():
            os.truncate(there / "grown", 9999)
            return pool.submit(os.stat, "grown", dir_fd=directory)

        assert paused(ask).result().st_size == 9999


def given_away():
    """The kernel decides these calls with the owner from the last lookup, and asks for no attributes first."""
    user = 1002
    kinds = {
        "directory": Path.mkdir,
        "pipe": os.mkfifo,
        "file": Path.touch,
        "linked": lambda path: (path.touch(), os.link(path, path.with_name("second"))),
        "read": Path.touch,
        "written": Path.touch,
    }
    calls = {
        "chmod": lambda path: path.chmod(0o700),
        "utime": lambda path: os.utime(path, (1, 1)),
        "rename": lambda path: path.rename(path.with_name("moved")),
    }
    places = [(f"given-{kind}-{call}", kind, call) for kind in kinds for call in calls]
    for place, kind, _ in places:
        (B / place).mkdir()
        (B / place).chmod(0o1777)
        kinds[kind](B / place / "object")
    for rests in [False, True]:
        for place, _, _ in places:
            (A / place / "object").stat()
        # Sleep: a recall keeps an object without timeouts for a second.
        time.sleep(1.5)
        for place, kind, call in places:
            here, there = A / place / "object", B / place / "object"
            for _ in range(3):
                here.stat()
            if kind in ["read", "written"]:
                with here.open("rb" if kind == "read" else "ab") as file:
                    _ = file.read() if kind == "read" else file.write(b"x")
            os.chown(there, user, user)
            if rests:
                rest()
            os.seteuid(user)
            try:
                calls[call](here)
            finally:
                os.seteuid(0)
            if call == "rename":
                there.with_name("moved").rename(there)
            os.chown(there, 0, 0)


for check in sys.argv[3:]:
    print(check, file=sys.stderr, flush=True)
    globals()[check]()
