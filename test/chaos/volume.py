"""Serves the file IMAGE as the file DEVICE through FUSE, so that a loop device on top of it can be slowed down.

Usage: volume.py IMAGE DEVICE LIMITS. While the file LIMITS exists, it has three durations in seconds: for each byte,
for each read or write that does not continue the previous one, and for each flush. The structures are in linux/fuse.h.
"""
import ctypes
import errno
import os
import struct
import sys
import time

FORGET, GETATTR, OPEN, READ, WRITE, RELEASE, FSYNC, FLUSH, INIT = 2, 3, 14, 15, 16, 18, 20, 25, 26
INTERRUPT, BATCH_FORGET = 36, 42
BIG_WRITES, MAX_PAGES, DIRECT_IO = 1 << 5, 1 << 22, 1
MAX_WRITE = 1 << 20
# Later requests make up for this many seconds of oversleeping, so that a busy machine does not lower the limits.
CATCH_UP = 0.01

image_path, device_path, limits_path = sys.argv[1:]
image = os.open(image_path, os.O_RDWR)
fuse = os.open("/dev/fuse", os.O_RDWR)
options = b"fd=%d,rootmode=100000,user_id=0,group_id=0" % fuse
if ctypes.CDLL(None, use_errno=True).mount(b"volume", device_path.encode(), b"fuse", 0, options) != 0:
    sys.exit("could not mount %s: %s" % (device_path, os.strerror(ctypes.get_errno())))
if os.fork():  # The caller continues, and the child serves the file until the sandbox ends.
    os._exit(0)
os.setsid()
busy_until = 0


def delay(size=0, seeks=0, flushes=0):
    global busy_until
    try:
        with open(limits_path, "rb") as limits:
            per_byte, per_seek, per_flush = map(float, limits.read().split())
    except FileNotFoundError:
        return
    now = time.monotonic()
    busy_until = max(busy_until, now - CATCH_UP) + size * per_byte + seeks * per_seek
    time.sleep(max(busy_until - now, 0) + flushes * per_flush)


request = memoryview(bytearray(2 * MAX_WRITE))
position = 0
while True:
    os.readv(fuse, [request])
    _, opcode, unique = struct.unpack_from("IIQ", request)
    error, answer = 0, b""
    if opcode in (READ, WRITE):
        offset, size = struct.unpack_from("QI", request, 48)
        delay(size=size, seeks=offset != position)
        position = offset + size
        if opcode == READ:
            answer = os.pread(image, size, offset)
        else:
            answer = struct.pack("2I", os.pwrite(image, request[80:80 + size], offset), 0)
    elif opcode == FSYNC:
        delay(flushes=1)
    elif opcode == INIT:
        answer = struct.pack("4I2H2IH34x", 7, 31, 0, BIG_WRITES | MAX_PAGES, 16, 12, MAX_WRITE, 1, MAX_WRITE // 4096)
    elif opcode == GETATTR:
        answer = struct.pack("Q8x2Q44x2I20x", 3600, 1, os.fstat(image).st_size, 0o100600, 1)
    elif opcode == OPEN:
        answer = struct.pack("Q2I", 0, DIRECT_IO, 0)
    elif opcode in (FORGET, INTERRUPT, BATCH_FORGET):  # These requests have no answer.
        continue
    elif opcode not in (RELEASE, FLUSH):
        error = -errno.ENOSYS
    os.writev(fuse, [struct.pack("IiQ", 16 + len(answer), error, unique), answer])
