"""What a shop connects to in a trial: a payment service that can be down, and proxies whose connections can be cut."""

import json
import socket
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def reserve_port(stack: ExitStack) -> int:
    """Returns a free port. Until the stack closes, the system gives it to nobody else, but a server can listen on it."""
    holder = stack.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return int(holder.getsockname()[1])


class Payments(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Charge)
        self.url = f"http://127.0.0.1:{self.server_port}/charges"
        self.calls: Counter[str] = Counter()
        self.charged: dict[str, int] = {}
        self.is_up: Callable[[str], bool] = lambda order: True
        self.status_when_down = 503
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class Charge(BaseHTTPRequestHandler):
    server: Payments

    def do_POST(self) -> None:
        order, body = self.headers["Idempotency-Key"], self.rfile.read(int(self.headers["Content-Length"]))
        self.server.calls[order] += 1
        if up := self.server.is_up(order):
            self.server.charged[order] = json.loads(body)["cents"]
        with suppress(OSError):  # the worker may have been killed
            self.send_response(204 if up else self.server.status_when_down)
            self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


class Proxy:
    """Forwards TCP connections to a local port, and notes which of some texts have passed."""

    def __init__(self, target: int, *texts: bytes) -> None:
        self.target, self.texts = target, texts
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.ends: list[socket.socket] = []
        self.seen: set[bytes] = set()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with suppress(OSError):  # close ends it
            while True:
                near, far = self.listener.accept()[0], socket.create_connection(("127.0.0.1", self.target))
                self.ends += near, far
                for source, sink in (near, far), (far, near):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self.forward, args=[source, sink], daemon=True).start()

    def forward(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
                self.seen.update(text for text in self.texts if text in data)
        disconnect(sink)

    def cut(self) -> None:
        """Breaks the open connections. New ones work."""
        for end in list(self.ends):
            disconnect(end)

    def close(self) -> None:
        for end in self.listener, *self.ends:
            disconnect(end)
            end.close()


def disconnect(end: socket.socket) -> None:
    with suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)
