"""Checks two mounts with kernel caches. Arguments: their paths, and the process of the first."""

import os
import signal
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from holds import halt

A, B, PROCESS = Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3])
STRANGER = 4321


def warm(*paths: Path) -> None:
    for _ in range(10):
        for path in paths:
            path.stat()
        # Sleep: lets the renewal of the read lease arrive, without which a reply has no timeout.
        time.sleep(0.002)


def stranger_finds(path: Path) -> bool:
    top = os.open(A, os.O_PATH)
    os.seteuid(STRANGER)
    try:
        return bool(os.stat(path.relative_to(A), dir_fd=top))
    except PermissionError:
        return False
    finally:
        os.seteuid(0)
        os.close(top)


def check_hidden(here: Path, hide: Callable[[], object], name: str = "file") -> None:
    warm(here / "file")
    assert stranger_finds(here / "file")
    hide()
    assert not stranger_finds(here / name), "an old timeout lets another user in"
    warm(here / name)
    assert not stranger_finds(here / name), "a new timeout lets another user in"


def closed_here(here: Path, _: Path) -> None:
    check_hidden(here, lambda: here.chmod(0o700))


def closed_there(here: Path, there: Path) -> None:
    check_hidden(here, lambda: there.chmod(0o700))


def closed_by_acl(here: Path, _: Path) -> None:
    entries = [(1, 7, -1), (2, 0, STRANGER), (4, 5, -1), (16, 5, -1), (32, 5, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    check_hidden(here, lambda: os.setxattr(here, "system.posix_acl_access", acl))


def moved_out_of_reach(here: Path, _: Path) -> None:
    (here / "inner").chmod(0o700)
    check_hidden(here, lambda: (here / "file").rename(here / "inner/file"), "inner/file")


def renamed_here_and_there(here: Path, there: Path) -> None:
    for old, new in [("other", "inner/new"), ("file", "new")]:
        warm(here / old, here / "inner")
        (here / old).rename(here / new)
        (there / new).rename(there / f"{new}er")
        assert not (here / new).exists()


def changed_here(here: Path, there: Path) -> None:
    file = here / "file"
    changes: list[Callable[[], object]] = [
        lambda: file.write_bytes(b"x"),
        lambda: os.setxattr(file, "user.x", b"x"),
        lambda: os.link(file, here / "link"),
        lambda: (here / "other").rename(here / "link"),
    ]
    for change in changes:
        warm(file)
        change()
        seen, real = [(at / "file").stat() for at in (here, there)]
        assert (seen[3:], seen.st_ctime_ns) == (real[3:], real.st_ctime_ns)


def crosswise(here: Path, there: Path) -> None:
    warm(here / "file", there / "other")
    with ThreadPoolExecutor() as pool:
        list(pool.map(os.unlink, [here / "other", there / "file"]))
    assert not (here / "file").exists() and not (there / "other").exists()


def in_use(here: Path, there: Path) -> None:
    os.chdir(here / "inner")
    subprocess.run(["mount", "-t", "tmpfs", "nested", here / "inner"], check=True)
    try:
        warm(here / "inner")
        (there / "file").unlink()
        assert (here / "inner").is_mount() and Path.cwd() == here / "inner"
    finally:
        os.chdir("/")
        subprocess.run(["umount", here / "inner"], check=True)


def stopped(here: Path, there: Path) -> None:
    warm(here / "file")
    with ThreadPoolExecutor() as pool:
        halt(PROCESS)
        try:
            (there / "file").rename(there / "new")
            is_found = pool.submit((here / "file").exists)
            assert not wait([is_found], 0.2).done, "the kernel has answered alone"
        finally:
            os.kill(PROCESS, signal.SIGCONT)
        assert not is_found.result()


CHECKS: list[Callable[[Path, Path], None]] = [
    stopped,
    closed_here,
    closed_there,
    closed_by_acl,
    moved_out_of_reach,
    renamed_here_and_there,
    changed_here,
    crosswise,
    in_use,
]
os.umask(0o022)
for check in CHECKS:
    (B / check.__name__ / "inner").mkdir(parents=True)
    for name in ("file", "other"):
        (B / check.__name__ / name).touch()
    (A / check.__name__ / "inner").stat()
for check in CHECKS:
    check(A / check.__name__, B / check.__name__)
