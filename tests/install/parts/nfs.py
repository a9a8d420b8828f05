"""Prints the cases that fail through NFS.

    nfs.py NEW_DIRECTORY THE_SAME_ON_ANOTHER_MOUNT
"""

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import traceback
from pathlib import Path

NFS, OUTSIDE = map(Path, sys.argv[1:])
USER, GROUP = 1001, 2000


@contextlib.contextmanager
def as_root():
    os.seteuid(0)
    try:
        yield
    finally:
        os.seteuid(USER)


def data_and_names():
    content = os.urandom(3_000_000)
    (NFS / "a").write_bytes(content)
    os.link(NFS / "a", NFS / "b")
    os.rename(NFS / "a", NFS / "c")
    os.symlink("c", NFS / "d")
    assert sorted(os.listdir(NFS)) == ["b", "c", "d"]
    assert (OUTSIDE / "d").read_bytes() == (NFS / "b").read_bytes() == content
    (OUTSIDE / "many").mkdir()
    for number in range(500):
        (OUTSIDE / "many" / str(number)).touch()
    assert sorted(map(int, os.listdir(NFS / "many"))) == list(range(500))


def locks():
    for first, second in (NFS, OUTSIDE), (OUTSIDE, NFS):
        with (first / "lock").open("a") as held, (second / "lock").open("a") as wanted:
            fcntl.lockf(held, fcntl.LOCK_EX)
            with contextlib.suppress(BlockingIOError):
                fcntl.lockf(wanted, fcntl.LOCK_EX | fcntl.LOCK_NB)
                raise AssertionError("two have the lock")


def supplementary_group():
    with as_root():
        for group in GROUP, GROUP + 1:
            (OUTSIDE / str(group)).write_text("secret")
            os.chown(OUTSIDE / str(group), 0, group)
            os.chmod(OUTSIDE / str(group), 0o640)
    assert (NFS / str(GROUP)).read_text() == "secret"
    with contextlib.suppress(PermissionError):
        raise AssertionError((NFS / str(GROUP + 1)).read_text())


def read_only_creation():
    with open(os.open(NFS / "object", os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o444), "w") as file:
        file.write("blob")
    assert (OUTSIDE / "object").read_text() == "blob"


def unreadable_program():
    with as_root():
        os.chmod(shutil.copy("/bin/true", OUTSIDE), 0o711)
    subprocess.run([NFS / "true"], check=True)


def outside_write():
    (OUTSIDE / "shared").write_text("-")
    with (NFS / "shared").open() as kept:
        kept.read()
        for digit in "012345":
            (OUTSIDE / "shared").write_text(digit)
            assert (NFS / "shared").read_text() == digit


def below_a_closed_directory():
    (NFS / "closed" / "open").mkdir(parents=True)
    with contextlib.chdir(NFS / "closed" / "open"):
        with as_root():
            os.chown(OUTSIDE / "closed", 0, 0)
            os.chmod(OUTSIDE / "closed", 0o700)
            Path("/proc/sys/vm/drop_caches").write_text("3")
        Path("file").write_text("text")
        assert os.listdir() == ["file"]


def extended_attributes():
    os.setxattr(NFS, "user.colour", b"red")
    assert os.getxattr(OUTSIDE, "user.colour") == b"red"


def fails(case):
    print("case", case.__name__, file=sys.stderr)
    signal.alarm(15)
    try:
        case()
    except (OSError, AssertionError, KeyboardInterrupt):
        traceback.print_exc()
        return True
    return False


signal.signal(signal.SIGALRM, signal.default_int_handler)
os.setgroups([GROUP])
os.setegid(USER)
os.seteuid(USER)
NFS.mkdir()
CASES = [
    data_and_names, locks, supplementary_group, read_only_creation, unreadable_program,
    outside_write, below_a_closed_directory, extended_attributes,
]
print(*(case.__name__ for case in CASES if fails(case)))
