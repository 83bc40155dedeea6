"""Compares the CPU time of this client with that of a release: `"$(.ci/python)" api/client/python/tests/benchmark.py`

It needs bin/leat. An argument names another release than the last one. The two clients take turns on one broker.
At the end, it prints how the prefetch affects this client's throughput.
"""

from __future__ import annotations

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from conftest import Broker

ROOT = Path(__file__).resolve().parents[4]
PACKAGE = "api/client/python/leat"
TURNS = 7

HEAD = """
import sys, threading, time, uuid
began = time.process_time()
import leat
imported = time.process_time() - began
client, queue = leat.Client(sys.argv[1]), uuid.uuid4().hex
constructed = time.process_time() - began

def publish(threads, each):
    def work():
        for n in range(each):
            client.publish(queue, {"order": n, "total": 30}, key="ann")

    client.declare(queue)
    client.publish(queue, "warm")
    workers, began = [threading.Thread(target=work) for _ in range(threads)], time.process_time()
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    return (time.process_time() - began) / (threads * each)

def read(method, kind, count, clock=time.process_time, **options):
    def handle(given):
        nonlocal left, began
        began = began or clock()
        left -= len(given) if isinstance(given, list) else 1
        if left <= 0:
            times.append(clock() - began)
            raise leat.Stop

    left, began, times = count, 0, []
    client.declare(queue, kind=kind)
    for first in range(0, count, 500):
        messages = [{"routingKey": str(n), "payload": {"note": "x" * 240}} for n in range(first, first + 500)]
        client.transact({"publish": [{"channel": queue, "messages": messages}]})
    method(queue, handle, **options)
    return times[0] / count

def consume(count, **options):
    return read(client.consume, "queue", count, **options)

def subscribe(method=client.subscribe, **options):
    return read(method, "stream", 5000, point="p", start="earliest", **options)
"""
ROWS = {
    "import": "imported",
    "import and Client()": "constructed",
    "publish": "publish(1, 200)",
    "publish, 16 threads": "publish(16, 50)",
    "consume": "consume(500)",
    "subscribe": "subscribe()",
    "with report_failures": "subscribe(report_failures=True)",
    "with concurrency=4": "subscribe(concurrency=4)",
    "subscribe_batches": "subscribe(client.subscribe_batches)",
}
PREFETCHES = 20, 200


def main(release: str = "") -> None:
    releases = dict(line.split()[:2] for line in (ROOT / ".ci/releases").open() if line[0].isdigit())
    release = release or list(releases)[-1]
    commit = releases[release]
    with tempfile.TemporaryDirectory() as work:
        old, new = Path(work, "old"), Path(work, "new")
        archive = subprocess.check_output(["git", "archive", "--prefix=old/leat/", f"{commit}:{PACKAGE}"], cwd=ROOT)
        subprocess.run(["tar", "-x", "-C", work], input=archive, check=True)
        shutil.copytree(ROOT / PACKAGE, new / "leat")
        subprocess.run([sys.executable, "-m", "compileall", "-q", work], check=True)  # as an installation does
        broker = Broker()
        try:
            print(f"{'CPU in the client, µs':24}{release:>10}{'now':>10}{'ratio':>8}")
            for row, expression in ROWS.items():
                turns = [[measure(folder, expression, broker.url) for folder in (old, new)] for _ in range(TURNS)]
                before, now = (1e6 * statistics.median(times) for times in zip(*turns, strict=True))
                print(f"{row:24}{before:10.0f}{now:10.0f}{now / before:8.2f}", flush=True)
            drains = [f"consume(2000, clock=time.monotonic, prefetch={prefetch})" for prefetch in PREFETCHES]
            turns = [[measure(new, drain, broker.url) for drain in drains] for _ in range(TURNS)]
            for prefetch, times in zip(PREFETCHES, zip(*turns, strict=True), strict=True):
                print(f"consume with a prefetch of {prefetch}: {1 / statistics.median(times):.0f} messages/s")
        finally:
            broker.close()


def measure(folder: Path, expression: str, url: str) -> float:
    command = [sys.executable, "-P", "-c", f"{HEAD}print({expression})", url]
    return float(subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(folder)}))


if __name__ == "__main__":
    main(*sys.argv[1:])
