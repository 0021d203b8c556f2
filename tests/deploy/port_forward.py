"""Stands in for `kubectl port-forward`, which needs a real kubelet.

port_forward.py HOSTS_FILE pod/NAME LOCAL_PORT:POD_PORT
"""

import contextlib
import socket
import sys
import threading
from pathlib import Path


def copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def forward(client: socket.socket, address: tuple[str, int]) -> None:
    with client, contextlib.suppress(OSError), socket.create_connection(address) as server:
        threading.Thread(target=copy, args=(server, client), daemon=True).start()
        copy(client, server)


def main(hosts: str, pod: str, ports: str) -> None:
    local, remote = map(int, ports.split(":"))
    lines = map(str.split, Path(hosts).read_text().splitlines())
    (address,) = (ip for ip, name in lines if name == pod.removeprefix("pod/") + ".phalanx-members")
    listener = socket.create_server(("127.0.0.1", local))
    while True:
        threading.Thread(target=forward, args=(listener.accept()[0], (address, remote)), daemon=True).start()


if __name__ == "__main__":
    main(*sys.argv[1:])
