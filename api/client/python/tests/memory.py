"""Measures how much memory the readers of each client need behind a backlog of large messages. Linux only.

    .ci/clients    # builds the broker and the drivers
    bin/clients/python/bin/python api/client/python/tests/memory.py [MEGABYTES]

A reader with one small message gives the idle size. A second one starts behind the backlog: its first handler waits,
and then it works through all messages. LEAT_CLIENTS selects clients, as in test_contract.py.
"""

from __future__ import annotations

import re
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from conftest import Broker
from test_contract import CLIENTS, Driver, Stage, eventually

MEGABYTES = int(sys.argv[1]) if len(sys.argv) > 1 else 300
BATCH = [{"payload": "x" * 500_000}] * 10
BATCH_MEGABYTES = 5


def peak_megabytes(reader: Driver) -> int:
    [kilobytes] = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{reader.process.pid}/status").read_text())
    return int(kilobytes) * 1024 // 1_000_000


def measure(s: Stage) -> None:
    s.may_fork = False  # a forked process shares memory with its parent
    do, batches = s.channel.partition(".")[0], MEGABYTES // BATCH_MEGABYTES
    s.declare("stream" if do == "subscribe" else "queue", **({} if do == "subscribe" else {"lease": "10m"}))
    s.publish("", until=str(s.gate))
    options = {"brief": True, "batch": 500} if do == "consume" else {"brief": True}  # such batches prefetch 1,000
    reader = s.start(do, **options)
    reader.says(1, "begin", "id")
    idle = peak_megabytes(reader)
    reader.process.kill()
    for _ in range(batches):
        s.call("POST", "channels/{name}/messages", {"messages": BATCH})
    reader = s.start(do, **options)
    time.sleep(3)  # time to fill the buffer
    waiting = peak_megabytes(reader)
    s.gate.touch()
    eventually(lambda: len(set(reader.said("end", "id"))) > batches * len(BATCH), seconds=600)
    print(f"{s.client:<12}{do:<11}{idle:>6}{waiting - idle:>+10}{peak_megabytes(reader) - idle:>+14}", flush=True)
    s.api.call("DELETE", "/v1/channels/{name}", name=s.channel, force=True)


def main() -> None:
    print(f"peak MB behind {MEGABYTES} MB\n{'client':<12}{'reader':<11}{'idle':>6}{'waiting':>10}{'catching up':>14}")
    with closing(Broker()) as broker:
        for do in "subscribe", "consume":
            for client in CLIENTS:
                with tempfile.TemporaryDirectory() as folder:
                    Stage(client, broker, do, Path(folder)).play(measure)


if __name__ == "__main__":
    main()
