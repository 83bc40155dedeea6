"""Stands in for the shop's payment service: it accepts every charge, and prints it."""

import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


class Charges(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        print("charged", self.rfile.read(int(self.headers["Content-Length"])).decode(), flush=True)
        self.send_response(204)
        self.end_headers()


port = urlsplit(os.environ.get("PAYMENTS_URL", "")).port or 8091
ThreadingHTTPServer(("127.0.0.1", port), Charges).serve_forever()
