"""Computes what a version of Leat offers to programs: its OpenAPI document, SQL API and help texts.

A release never changes, so each part of its surface is computed once, and stored beside its binary in the cache of
.ci/released. The folder is named after the code that computes it, so a change of that code starts afresh.
"""

import hashlib
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent


def run(*command: str | Path) -> bytes:
    return subprocess.run(command, cwd=HERE, check=True, stdout=subprocess.PIPE).stdout


def lines(*command: str | Path) -> list[str]:
    return run(*command).decode().splitlines()


@dataclass(frozen=True)
class Version:
    source: Path
    binary: Path
    store: Path

    def stored(self, name: str, compute: Callable[[], bytes]) -> Path:
        file = self.store / name
        if not file.exists():
            self.store.mkdir(exist_ok=True)
            partial = self.store / f"{name}.{os.getpid()}"  # per process: a concurrent run may write it too
            partial.write_bytes(compute())
            partial.replace(file)
        return file

    def openapi(self) -> Path:
        # Clear the deprecation flags: oasdiff allows removing deprecated parts of an API, but Leat
        # counts that as a breaking change.
        return self.stored(
            "openapi.json",
            lambda: json.dumps(served(self)[0]).replace('"deprecated": true', '"deprecated": false').encode(),
        )

    def sql(self) -> list[str]:
        return self.stored("sql.txt", lambda: served(self)[1]).read_text().splitlines()

    def commands(self) -> dict[str, str]:
        """Returns the help text of each listed command, such as "channel show"."""
        file = self.stored("cli.json", lambda: json.dumps(dict(help_texts(self)), indent=1).encode())
        return dict(json.loads(file.read_text()))


@cache
def release(name: str) -> Version:
    source = Path(lines(ROOT / ".ci/released", name)[0])
    code = b"".join((HERE / file).read_bytes() for file in ("surface.py", "surface.sql"))
    return Version(source, source / "leat", source / f"surface-{hashlib.sha256(code).hexdigest()[:12]}")


def get(url: str) -> Any:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as response:
        return json.load(response)


def await_status(broker: subprocess.Popen[bytes], url: str) -> Any:
    deadline = time.monotonic() + 300
    while True:
        try:
            return get(f"{url}/v1/status")
        except OSError:
            if broker.poll() is not None or time.monotonic() > deadline:
                raise
            time.sleep(0.2)


@cache
def served(version: Version) -> tuple[Any, bytes]:
    """Starts a broker, and returns its OpenAPI document and its SQL surface."""
    with socket.socket() as holder, tempfile.TemporaryDirectory() as work:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))  # the system gives the port to nobody else, but the broker can listen on it
        address = f"127.0.0.1:{holder.getsockname()[1]}"
        Path(work).chmod(0o755)  # PostgreSQL may run as another user
        flags = ["--data", f"{work}/data", "--listen", address, "--database-url="]
        log = Path(work, "log")
        with log.open("w") as out, subprocess.Popen([version.binary, "serve", *flags], stderr=out) as broker:
            try:
                database = await_status(broker, f"http://{address}")["databaseUrl"]
                readme = (version.source / "README.md").read_text()
                surface = run("psql", "-XAt", "-vON_ERROR_STOP=1", f"-vreadme={readme}", "-fsurface.sql", database)
                return get(f"http://{address}/openapi.json"), surface
            except OSError as error:
                sys.exit(f"{version.binary}: {error}\n{log.read_text()}")
            finally:
                broker.terminate()


@cache
def help_text(version: Version, *words: str) -> str:
    done = subprocess.run([version.binary, *words, "--help"], capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def help_texts(version: Version, *path: str) -> Iterator[tuple[str, str]]:
    text = help_text(version, *path)
    yield " ".join(path), text
    children = []
    if "[command]" in text:
        done = subprocess.run([version.binary, "__complete", *path, ""], capture_output=True, text=True, check=True)
        children = re.findall(r"^([a-z][\w-]*)\t", done.stdout, re.MULTILINE)
    if not path and not children:
        sys.exit("the gate found no commands")
    for child in sorted(set(children) - {"help", "completion"}):
        yield from help_texts(version, *path, child)
