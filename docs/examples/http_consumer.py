"""Reads a stream over plain HTTP, and commits each message. docs/guides/any-language.md explains it."""

import json
import os
import random
import signal
import sys
import time
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

STREAM = os.environ.get("LEAT_URL", "http://127.0.0.1:8080") + "/v1/streams/temperatures"
POINT = "display"
HEADERS = {"Content-Type": "application/json", "Leat-Client": "display"}
if token := os.environ.get("LEAT_TOKEN"):
    HEADERS["Authorization"] = f"Bearer {token}"
signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C ends the program at once


def handle(message: dict[str, Any]) -> None:
    if "leat-erased" not in message.get("headers", {}):  # an erased message has no payload
        print("temperature", message["payload"], flush=True)


class Problem(Exception):
    def __init__(self, status: int, body: dict[str, Any], retry_after: str = "") -> None:
        super().__init__(f"{status} {body.get('code')}: {body.get('detail')}")
        self.status, self.code, self.retry_after = status, body.get("code"), retry_after


def call(path: str, body: dict[str, Any] | None = None) -> Any:
    """Sends a GET, or with a body a POST."""
    data = json.dumps(body).encode() if body else None
    try:
        return urlopen(Request(f"{STREAM}/{path}", data, HEADERS), timeout=45)  # three missed heartbeats
    except HTTPError as error:
        from_broker = error.headers.get_content_type() == "application/problem+json"  # and not from a proxy
        raise Problem(error.code, json.load(error) if from_broker else {}, error.headers.get("Retry-After", "")) from error


def follow() -> None:
    """Handles and commits messages until the subscription ends."""
    with call(f"subscribe?point={POINT}") as response:
        subscription = {
            "epoch": int(response.headers["Leat-Stream-Epoch"]),
            "generation": int(response.headers["Leat-Point-Generation"]),
            "reader": response.headers.get("Leat-Point-Reader"),
        }
        lost_leases = set()
        for line in response:
            if line == b"\n" or not line.endswith(b"\n"):
                continue  # a heartbeat, or a line that was cut off
            message = json.loads(line)
            if "error" in message:
                raise Problem(message["error"]["status"], message["error"])
            lease = message.get("lease")
            if lease in lost_leases:
                continue
            handle(message)
            try:
                call(f"points/{POINT}/commit", {**subscription, "lease": lease, "offset": message["offset"]}).close()
                print("committed offset", message["offset"], flush=True)
            except Problem as problem:
                if lease is None or problem.code != "point_taken":
                    raise
                lost_leases.add(lease)  # another instance has taken over these messages


while True:
    retry_after = ""
    try:
        follow()
    except Problem as problem:
        temporary = problem.status in (408, 429) or problem.status >= 500
        moved_by_operator = problem.code in ("point_moved", "commit_behind")
        if not temporary and not moved_by_operator:
            sys.exit(str(problem))
        retry_after = problem.retry_after
        print("subscribing again after", problem, file=sys.stderr)
    except (OSError, HTTPException) as error:
        print("subscribing again after a lost connection:", error, file=sys.stderr)
    seconds = int(retry_after) if retry_after.isdigit() else 1
    time.sleep(seconds + random.random())
