"""A client of NFS 4.0 (RFC 7530) that opens a file, and tries to reclaim it after a restart of the server."""

import socket
import struct
import subprocess
import sys
import time

GETFH, LOOKUP, OPEN, OPEN_CONFIRM, PUTFH, PUTROOTFH, SETCLIENTID, SETCLIENTID_CONFIRM = 10, 15, 18, 20, 22, 24, 35, 36
NO_GRACE = 10033


def words(*numbers):
    return struct.pack(f">{len(numbers)}I", *numbers)


def opaque(data):
    return words(len(data)) + data + bytes(-len(data) % 4)


def compound(*operations):
    """Returns the status and the results."""
    user = words(1) + opaque(words(0) + opaque(b"test") + words(1, 1, 0))
    head = words(time.monotonic_ns() % 2**32, 0, 2, 100003, 4, 1) + user + words(0, 0)
    call = head + opaque(b"") + words(0, len(operations)) + b"".join(operations)
    with socket.create_connection(("127.0.0.1", 2049), timeout=60) as server, server.makefile("rb") as replies:
        server.sendall(words(1 << 31 | len(call)) + call)
        reply = replies.read(int.from_bytes(replies.read(4), "big") % 2**31)
    return int.from_bytes(reply[24:28], "big"), reply[36:]


def done(*operations):
    status, results = compound(*operations)
    assert status == 0, status
    return results


def start():
    """Returns the server, and the id of this client there."""
    server = subprocess.Popen(sys.argv[1:])
    hello = words(SETCLIENTID, 0, 1) + opaque(b"client") + words(0) + opaque(b"tcp") + opaque(b"0.0.0.0.0.0") + words(0)
    while server.poll() is None:
        try:
            given = done(hello)[8:24]
        except ConnectionError:
            # Sleep: the pause between two attempts to reach the starting server.
            time.sleep(0.1)
            continue
        done(words(SETCLIENTID_CONFIRM) + given)
        return server, given[:8]
    sys.exit("the server has ended")


def opening(client, owner, claim):
    return words(OPEN, 0, 3, 0) + client + opaque(owner) + words(0) + claim


def open_by_name(client):
    """Returns the file's handle."""
    path = words(PUTROOTFH), words(LOOKUP) + opaque(b"team")
    handle = done(*path, words(LOOKUP) + opaque(b"file"), words(GETFH))[32:]
    state = done(*path, opening(client, b"new", words(0) + opaque(b"file")))[24:40]
    done(words(PUTFH) + handle, words(OPEN_CONFIRM) + state + words(1))
    return handle


def main():
    server, client = start()
    handle = open_by_name(client)
    server.kill()
    server.wait()
    server, client = start()
    # A lock can be reclaimed only through a file that was.
    status, _ = compound(words(PUTFH) + handle, opening(client, b"old", words(1, 0)))
    assert status == NO_GRACE, f"the reclaim ended with {status}"
    assert open_by_name(client) == handle


main()
