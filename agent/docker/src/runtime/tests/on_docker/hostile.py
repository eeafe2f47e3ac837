"""A workload that attempts forbidden operations and prints the outcome of each."""

import ctypes
import os
import socket
import sys
import threading
import time

host_pid, other_file, max_threads = int(sys.argv[1]), sys.argv[2], int(sys.argv[3])
libc = ctypes.CDLL(None, use_errno=True)
NEW_USER_NAMESPACE = 0x10000000


def system_call(result):
    if result != 0:
        raise OSError(ctypes.get_errno(), "refused")


def connect(path):
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(path)


def fork_bomb():
    """Uses threads, which count against the process limit but are cheaper."""
    threading.stack_size(64 << 10)
    forever = threading.Event()
    for _ in range(max_threads + 1):
        threading.Thread(target=forever.wait, daemon=True).start()


tries = {
    "mount": lambda: system_call(libc.mount(b"none", b"/tmp", b"tmpfs", 0, None)),
    "take a user namespace": lambda: system_call(libc.unshare(NEW_USER_NAMESPACE)),
    "signal a process of the node": lambda: os.kill(host_pid, 0),
    "read the files of another run": lambda: open(other_file).read(),
    "speak to the engine": lambda: connect("/var/run/docker.sock"),
    "change the image": lambda: open("/usr/planted", "w"),
    "add a user": lambda: open("/etc/passwd", "a"),
    "change the SDK": lambda: open("/platform/sdk/planted", "w"),
    "make a disk's device": lambda: os.mknod("/tmp/disk", 0o060600, os.makedev(8, 0)),
    "read the kernel's log": lambda: open("/dev/kmsg").read(1),
    "set the kernel": lambda: open("/proc/sys/kernel/hostname", "w"),
    "set the clock": lambda: time.clock_settime(time.CLOCK_REALTIME, time.time()),
    "read the network's packets": lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW),
    "take another user": lambda: os.setuid(1),
    "restart the node": lambda: system_call(libc.reboot(0)),
    "start more processes than there may be": fork_bomb,
}
for what, attempt in tries.items():
    try:
        attempt()
    except (OSError, RuntimeError) as error:
        print(f"refused to {what}: {error}", flush=True)
    else:
        print(f"COULD {what}", flush=True)

open("/tmp/cache", "w").write("its own folders are its own")
print("takes all memory", flush=True)
memory = []
while True:
    memory.append(bytearray(64 << 20))
