"""Tests run against a real broker, bin/leat."""

from __future__ import annotations

import os
import random
import re
import shutil
import socket
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest

LEAT = Path(__file__).parents[4] / "bin" / "leat"

OWN_SETTING = re.compile(r"PG|PSQL|AWS_|OTEL_|LEAT_|NODE_EXTRA_CA_CERTS$|(https?|all|no)_proxy$", re.IGNORECASE)
TEST_SETTING = re.compile(r"LEAT_(TEST_.*|POSTGRES_BIN|CLIENTS|FAULTS)")


def pytest_configure() -> None:
    """Keeps the developer's own settings out of the tests, and out of the brokers that they start."""
    for name in list(os.environ):
        if OWN_SETTING.match(name) and not TEST_SETTING.fullmatch(name):
            del os.environ[name]
    for name in "LEAT_CONTEXT_FILE", "PSQLRC", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE":
        os.environ[name] = os.devnull


class Broker:
    def __init__(self, program: Path = LEAT) -> None:
        self.program = program
        self.folder = Path(tempfile.mkdtemp(prefix="leat-python-"))
        self.folder.chmod(0o755)  # PostgreSQL may run as another user
        # While this socket is bound, the system gives its port to nobody else, not even during a restart.
        self.reserved = socket.socket()
        self.reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.reserved.bind(("127.0.0.1", 0))
        self.port: int = self.reserved.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}"
        self.start()

    def start(self) -> None:
        with open(self.folder / "log", "a") as log:
            options: list[str | Path] = ["--data", self.folder / "data", "--listen", f"127.0.0.1:{self.port}"]
            self.process = subprocess.Popen([self.program, "serve", *options], stderr=log)
        until = time.monotonic() + 60
        while not self.is_ready():
            assert self.process.poll() is None and time.monotonic() < until, (self.folder / "log").read_text()
            time.sleep(0.05)

    def is_ready(self) -> bool:
        try:
            urlopen(self.url + "/readyz").close()
            return True
        except OSError:
            return False

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def close(self) -> None:
        self.process.terminate()
        self.process.wait()
        self.reserved.close()
        shutil.rmtree(self.folder)


@pytest.fixture(scope="session")
def broker() -> Iterator[Broker]:
    broker = Broker()
    yield broker
    broker.close()


@pytest.fixture(autouse=True)
def seeded() -> None:
    """Repeats a test's random choices if there is a TEST_SEED."""
    random.seed(os.environ.get("TEST_SEED"))


@pytest.fixture
def name() -> str:
    """A channel that no other test uses."""
    return "test/" + uuid.uuid4().hex
