"""The store of file descriptors of systemd, for programs/systemctl.

descriptor_store.py hold SOCKET            keeps the descriptors that a service sends to SOCKET
descriptor_store.py run SOCKET COMMAND…    becomes the command, with these descriptors
descriptor_store.py close SOCKET           closes them
"""

import array
import fcntl
import os
import socket
import sys

DESCRIPTORS_MAX = 64
FIRST_PASSED = 3


def hold(path: str) -> None:
    store = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    store.bind(path)
    held: list[int] = []

    while True:
        message, received, _, sender = socket.recv_fds(store, 1024, DESCRIPTORS_MAX)
        if message.startswith(b'FDSTORE=1'):
            held += received
        elif message.startswith(b'FDSTOREREMOVE=1'):
            while held:
                os.close(held.pop())
        elif message == b'PASS':
            store.sendmsg([b'HELD'], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array('i', held))], 0, sender)


def ask(path: str, *messages: bytes) -> list[int]:
    """Returns the held descriptors after the messages, with numbers above those that a service gets."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as client:
        client.bind('')
        for message in (*messages, b'PASS'):
            client.sendto(message, path)
        received = socket.recv_fds(client, 16, DESCRIPTORS_MAX)[1]

    copies = [fcntl.fcntl(number, fcntl.F_DUPFD_CLOEXEC, FIRST_PASSED + DESCRIPTORS_MAX) for number in received]
    for number in received:
        os.close(number)
    return copies


def run(path: str, command: list[str]) -> None:
    held = ask(path)
    for index, number in enumerate(held):
        os.dup2(number, FIRST_PASSED + index)

    os.environ.update(NOTIFY_SOCKET=path, LISTEN_PID=str(os.getpid()), LISTEN_FDS=str(len(held)))
    os.execvp(command[0], command)


if sys.argv[1] == 'hold':
    hold(sys.argv[2])
elif sys.argv[1] == 'run':
    run(sys.argv[2], sys.argv[3:])
else:
    ask(sys.argv[2], b'FDSTOREREMOVE=1')
