"""What a shop connects to in a trial: a payment service that can be down, and proxies whose connections can be cut."""

import json
import socket
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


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
    """Forwards TCP connections to the first of some local ports that is open, and notes which texts have passed."""

    def __init__(self, targets: list[int], *texts: bytes) -> None:
        self.targets, self.texts = targets, texts
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = int(self.listener.getsockname()[1])
        self.ends: list[socket.socket] = []
        self.seen: set[bytes] = set()
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with suppress(OSError):  # close ends it
            while True:
                near = self.listener.accept()[0]
                if not (far := self.connect()):
                    near.close()
                    continue
                self.ends += near, far
                for source, sink in (near, far), (far, near):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self.forward, args=[source, sink], daemon=True).start()

    def connect(self) -> socket.socket | None:
        for port in self.targets:
            with suppress(ConnectionError):
                return socket.create_connection(("127.0.0.1", port))
        return None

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


def balance(stack: ExitStack, brokers: list[str], *texts: bytes) -> tuple[Proxy, str]:
    """Returns a load balancer that prefers the first of the brokers, and its URL."""
    addresses = [urlsplit(url) for url in brokers]
    proxy = stack.enter_context(closing(Proxy([address.port or 0 for address in addresses], *texts)))
    return proxy, f"{addresses[0].scheme}://{addresses[0].hostname}:{proxy.port}"


def disconnect(end: socket.socket) -> None:
    with suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)
