"""Writes one part of a file that other machines write too, in random order.

    python3 region.py /mnt/ministry/shared 1
"""
import fcntl
import os
import struct
import sys

# _IOW('M', 1, 16 bytes) and _IOW('M', 2, 16 bytes), on x86 and Arm.
OPEN_REGION, CLOSE_REGION = 0x40104D01, 0x40104D02
PAGE, PAGES = 4096, 256

path, part = sys.argv[1], int(sys.argv[2])
file = os.open(path, os.O_WRONLY | os.O_CREAT, 0o666)
offset = part * PAGES * PAGE
region = struct.pack("QQ", offset, PAGES * PAGE)

fcntl.ioctl(file, OPEN_REGION, region)
for step in range(PAGES):
    os.pwrite(file, bytes([ord("a") + part % 26]) * PAGE, offset + step * 101 % PAGES * PAGE)
fcntl.ioctl(file, CLOSE_REGION, region)
os.close(file)
