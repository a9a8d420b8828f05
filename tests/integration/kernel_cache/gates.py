"""Checks a mount with kernel_cache=full.

Arguments: its path, that of another mount, and the checks. Where a check needs it, $HOLDER is the mount's first process,
$CTL is ministryctl, $THIRD is a further mount,
and the file "wanted" asks the test for an event, which removes it afterwards.
"""

import ctypes
import os
import signal
import socket
import stat
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path
from timeit import timeit
from urllib.request import urlopen

A, B = Path(sys.argv[1]), Path(sys.argv[2])
NAMES = ["renamed", "removed", "grown", "closed", "linked", "inner"]
ABSENT = ["new", "created"]
LIBC = ctypes.CDLL(None, use_errno=True)


def count(metric, label=""):
    lines = urlopen(f"http://{os.environ['METRICS']}/metrics").read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(metric) and label in line)


def requests():
    return sum(count("ministry_fuse_operation_seconds_count", label) for label in ["lookup", "getattr"])


def worker():
    found = subprocess.run(["pgrep", "-nP", os.environ["HOLDER"], "ministryctl"], capture_output=True, check=False)
    return int(found.stdout or 0)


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
    """Returns when names and files need no request after a rest, and the gates are open."""
    for _ in range(60):
        for _ in range(3):
            look(here)
        time.sleep(0.45)
        before = requests()
        seen = look(here)
        # One for the root, one for the directory, one for `inner`, and one for a file with two names.
        if requests() <= before + 3 + (seen["linked"][2] > 1):
            return
    raise AssertionError(f"{here} gets no long timeouts for {seen}")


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
    os.kill(process, signal.SIGSTOP)
    try:
        return work()
    finally:
        os.kill(process, signal.SIGCONT)


def running():
    around("running", lambda work: work())


def resting():
    around("resting", lambda work: (time.sleep(0.5), work()))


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


def asked_under_the_lock():
    """Each call locks its directory while the gate is open, and asks for the attributes when it is shut."""
    calls = {
        "path": lambda here, _: (here / "made").mkdir(),
        "descriptor": lambda _, directory: os.setxattr(directory, "user.made", b"1"),
    }
    refused = count("ministry_fuse_errors_total", "getattr")
    for name, call in calls.items():
        here, there = prepare(f"locked-{name}")
        directory = os.open(here, os.O_RDONLY)
        # The call with a path can miss the open gate on a busy machine.
        for turn in range(20):
            warm(here)
            with ThreadPoolExecutor() as pool:

                def race(here=here, there=there, call=call, directory=directory, turn=turn):
                    if call is calls["descriptor"]:
                        time.sleep(0.4)
                    made = pool.submit(call, here, directory)
                    os.truncate(there / "grown", turn + 10)
                    return made, pool.submit(lambda: (here / "grown").stat().st_size)

                made, size = paused(race)
                made.result(30)
                assert size.result(30) == turn + 10
            if name == "descriptor" or count("ministry_fuse_errors_total", "getattr") > refused:
                break
            (here / "made").rmdir()
        else:
            raise AssertionError("no call has asked under the lock")


def bound_under_the_lock():
    """The kernel does not repeat this call."""
    here, there = prepare("bound")
    for turn in range(3):
        warm(here)
        with ThreadPoolExecutor() as pool, socket.socket(socket.AF_UNIX) as listener:

            def race(turn=turn, listener=listener):
                bound = pool.submit(listener.bind, str(here / f"socket{turn}"))
                os.truncate(there / "grown", turn + 10)
                return bound

            paused(race).result(30)


def behind_slow_lookups():
    """Lookups keep two directories of a path locked. The kernel would repeat a call for only one of them."""
    # On a busy machine, a writer may lack its lease when it is stopped.
    assert any(call_if_lookups_are_slow(f"slow{turn}") for turn in range(10)), "no lookup is slow"


def call_if_lookups_are_slow(name):
    here, there = prepare(name)
    directories, third = [Path(), Path("inner")], Path(os.environ["THIRD"]) / name
    for at in directories:
        (there / at / "written").write_bytes(bytes(9999))
    warm(here)
    assert not (here / "inner/new").exists()
    writers = [os.open(third / at / "written", os.O_WRONLY | os.O_APPEND) for at in directories]
    for writer in 9 * writers:
        os.write(writer, b"more")
    refused, process = count("ministry_fuse_errors_total", "getattr"), int(os.environ["THIRD_WORKER"])
    os.kill(process, signal.SIGSTOP)
    with ThreadPoolExecutor() as pool:
        try:
            lookups = [pool.submit((here / at / "written").stat) for at in directories]
            time.sleep(0.1)
            for at in directories:
                (there / at / "new").mkdir()
            made = pool.submit((here / "inner/made").write_text, "x")
            time.sleep(0.5)
            are_slow = not any(lookup.done() for lookup in lookups)
        finally:
            os.kill(process, signal.SIGCONT)
        made.result(30)
    assert not are_slow or count("ministry_fuse_errors_total", "getattr") == refused
    return are_slow


def replaced_during_a_rename():
    """The kernel gives the new name the object that the old name had at its lookup. `truncate` asks for no attributes of it."""
    for turn in range(8):
        here, there = prepare(f"overtaken{turn}")
        for _ in range(3):
            look(here), look(here / "inner")
        with ThreadPoolExecutor() as pool:

            def race(here=here, there=there):
                """The first call takes the lock, and the second passes the open gate and waits for it."""
                calls = [
                    lambda: (here / "renamed").rename(here / "inner/target"),
                    lambda: os.truncate(here / "inner/target", 0),
                    lambda: exchange(there / "grown", there / "renamed"),
                ]
                return [(pool.submit(call), time.sleep(0.02))[0] for call in calls]

            renamed, emptied, exchanged = paused(race)
            renamed.result(30)
            assert all(isinstance(of.exception(30), FileNotFoundError | None) for of in [emptied, exchanged])
        assert (there / "grown").read_text() == "old", "a file was emptied that never had the name"


def renamed_beside_lookups():
    """Other threads look the names up between the two attempts of a rename, and the mount is replaced meanwhile."""
    here, there = A / "busy", B / "busy"
    pairs = [(Path(f"{number}/one"), Path(f"{number}/other")) for number in range(600)]
    for pair in pairs:
        (there / pair[0].parent).mkdir(parents=True)
        for name in pair:
            (there / name).touch()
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
            subprocess.run([os.environ["CTL"], "mount", "--upgrade", A], check=True, stdout=sys.stderr)
        for call in calls:
            call.result()


def exchange(one, other):
    at_cwd, flag = -100, 2
    checked(LIBC.renameat2(at_cwd, bytes(one), at_cwd, bytes(other), flag))


def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def at_a_stalled_gate(name, caller, call):
    """Makes a call after a log was rotated, while a rename has the lock and waits for that of another directory."""
    # On a busy machine, the writer can lose its lease before it is stopped.
    for turn in range(10):
        if call_if_stalled(f"{name}{turn}", caller, call):
            return B / f"{name}{turn}"
    raise AssertionError("no gate has stalled")


def call_if_stalled(name, caller, call):
    here, there = prepare(name)
    (there / "inner/slow").write_bytes(bytes(9999))
    (there / "log").touch()
    warm(here)
    for _ in range(3):
        (here / "log").stat()
    writer = os.open(Path(os.environ["THIRD"]) / name / "inner/slow", os.O_WRONLY | os.O_APPEND)
    times = [timeit(lambda: os.write(writer, b"more"), number=1) for _ in range(9)]
    process, slow = int(os.environ["THIRD_WORKER"]), []
    os.kill(process, signal.SIGSTOP)
    with ThreadPoolExecutor() as pool:
        try:
            for one in [(here / "inner/slow").unlink, lambda: (here / "renamed").rename(here / "inner/moved")]:
                slow.append(pool.submit(one))
                time.sleep(0.1)
            (there / "log").rename(there / "rotated")
            (there / "log").touch()
            time.sleep(0.3)
            called = [] if slow[-1].done() else [caller.submit(call, here)]
            if not called:
                print(f"{name}: no stall: {slow}, after writes of {times} s by {process}", file=sys.stderr)
            wait(called, 1)
        finally:
            os.kill(process, signal.SIGCONT)
    os.close(writer)
    return [one.result(30) for one in called]


def after_a_repeated_call():
    """A repeated call that ends with a lookup does not make the next one of its thread look like a repetition."""

    def fail(here):
        with suppress(FileNotFoundError):
            (here / "new").chmod(0o600)

    def append(here):
        with (here / "log").open("a") as log:
            log.write("line")

    with ThreadPoolExecutor(1) as caller:
        at_a_stalled_gate("repeated", caller, fail)
        assert (at_a_stalled_gate("next", caller, append) / "log").read_text() == "line"


def not_repeated():
    """The kernel would hand `ESTALE` to the caller of this one."""

    def watch(here):
        created = 0x100
        checked(LIBC.inotify_add_watch(LIBC.inotify_init(), bytes(here), created))

    with ThreadPoolExecutor(1) as caller:
        at_a_stalled_gate("watched", caller, watch)


def copied_up():
    """An overlay locks its upper directory for an `open` without `O_CREAT`, and only then asks the gate."""
    lower, merged, upper = Path("lower").absolute(), Path("merged").absolute(), A / "upper"
    for directory in [lower / "inner", merged, upper, A / "work"]:
        directory.mkdir(parents=True)
    for number in range(3000):
        (lower / "inner" / str(number)).touch()
    options = f"lowerdir={lower},upperdir={upper},workdir={A / 'work'},volatile"
    subprocess.run(["mount", "-t", "overlay", "overlay", "-o", options, merged], check=True)
    is_done = False

    def copy_up(first):
        for number in range(first, 3000, 6):
            if not is_done:
                assert not (merged / f"inner/absent{number}").exists()
                os.close(os.open(merged / "inner" / str(number), os.O_WRONLY))

    try:
        with ThreadPoolExecutor(6) as pool:
            copies = [pool.submit(copy_up, first) for first in range(6)]
            for _ in range(5):
                time.sleep(1.3)
                paused(lambda: (os.utime(B / "upper/inner"), time.sleep(0.4)))
            is_done = True
            assert not wait(copies, 30).not_done, "an open hangs"
            for copy in copies:
                copy.result()
    finally:
        subprocess.run(["umount", merged], check=True)


def locked_by_path():
    """This call locks a directory without passing its gate, also when it is repeated."""
    here, there = prepare("xattr")
    for _ in range(2):
        assert not any((here / str(number)).exists() for number in range(5000))
    with ThreadPoolExecutor() as pool:
        for turn in range(3):
            time.sleep(0.5)
            (there / f"new{turn}").touch()
            pool.submit(os.setxattr, here, "user.made", b"1").result(30)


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
    for size in range(10, 13):
        (there / "grown").rename(there / "aside")
        (there / "aside").rename(there / "grown")
        time.sleep(1)
        # These are expired first.
        assert not any((here / str(number)).exists() for number in range(5000))
        warm(here)
        time.sleep(0.5)
        (there / str(-size)).touch()
        os.truncate(there / "grown", size)
        assert os.fstat(held).st_size == size


def upgraded():
    def upgrade(work):
        subprocess.run([os.environ["CTL"], "mount", "--upgrade", A], check=True, stdout=sys.stderr)
        work()

    around("upgraded", upgrade)


def event():
    wanted = Path("wanted")
    wanted.touch()
    while wanted.exists():
        time.sleep(0.01)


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
    for rest in [0, 0.5]:
        for place, _, _ in places:
            (A / place / "object").stat()
        # A recall keeps an object without timeouts for a second.
        time.sleep(1.5)
        for place, kind, call in places:
            here, there = A / place / "object", B / place / "object"
            for _ in range(3):
                here.stat()
            if kind in ["read", "written"]:
                with here.open("rb" if kind == "read" else "ab") as file:
                    _ = file.read() if kind == "read" else file.write(b"x")
            os.chown(there, user, user)
            time.sleep(rest)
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
