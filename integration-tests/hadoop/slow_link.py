"""A TCP proxy on loopback that delays all data."""

import select
import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress


@contextmanager
def slow_link(target: str, delay: float) -> Iterator[str]:
    """Yields a `HOST:PORT` that forwards to `target`, and holds back each read for `delay` seconds."""
    host, port = target.split(":")

    class Forwarder(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection((host, int(port))) as far:
                peers = {self.request: far, far: self.request}
                while True:
                    for source in select.select(list(peers), [], [])[0]:
                        if not (data := source.recv(1 << 20)):
                            return
                        time.sleep(delay)
                        peers[source].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
