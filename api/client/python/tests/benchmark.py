"""Compares the CPU time of this client with that of a release: `"$(.ci/python)" api/client/python/tests/benchmark.py`

It needs bin/leat. An argument names another release than the last one. The two clients take turns on one broker.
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

def consume(count):
    def handle(_):
        times.append(time.process_time())
        if len(times) == count:
            raise leat.Stop

    times = []
    client.declare(queue)
    client.transact({"publish": [{"channel": queue, "messages": [{"payload": n} for n in range(count)]}]})
    client.consume(queue, handle)
    return (times[-1] - times[0]) / (count - 1)
"""
ROWS = {
    "import": "imported",
    "import and Client()": "constructed",
    "publish": "publish(1, 200)",
    "publish, 16 threads": "publish(16, 50)",
    "consume": "consume(500)",
}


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
        finally:
            broker.close()


def measure(folder: Path, expression: str, url: str) -> float:
    command = [sys.executable, "-P", "-c", f"{HEAD}print({expression})", url]
    return float(subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(folder)}))


if __name__ == "__main__":
    main(*sys.argv[1:])
