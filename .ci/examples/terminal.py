"""What a reader of the manual has: the broker of `make run`, and terminals in which to type the commands."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

from pages import ROOT, Failure, Step

TIMEOUT = 120  # seconds allowed for a code block to run, or for a broker to start
PROGRAM = ROOT / os.environ.get("BINARY", "bin/leat")
PORTS = "8080", "8443", "8444", "8445", "8446", "9099", "5672", "4222", "9092"  # ports used by the examples


def wait_until(condition: Callable[[], bool]) -> None:
    """Gives up silently: the caller knows best what is wrong then."""
    deadline = time.monotonic() + TIMEOUT
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.02)


def send(group: int, number: int) -> bool:
    """Signals a process group, and reports whether it exists."""
    try:
        os.killpg(group, number)
    except ProcessLookupError:
        return False
    return True


class Broker:
    """What `make run` starts in an empty folder, which stands in for the root of the repository."""

    def __init__(self, stack: contextlib.ExitStack, program: Path = PROGRAM) -> None:
        self.work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="leat-smoke-"))).resolve()
        self.work.chmod(0o755)  # PostgreSQL may run as another user
        (self.work / "bin").mkdir()
        (self.work / "bin/leat").symlink_to(program)
        (self.work / "docs").symlink_to(ROOT / "docs")
        self.ports = {port: self._reserve(stack) for port in PORTS}
        self.env = {name: value for name, value in os.environ.items() if not re.match(r"LEAT_(?!POSTGRES_BIN)", name)}
        self.env |= {
            "LEAT_LISTEN": self.local("127.0.0.1:8080"),
            "LEAT_URL": self.local("http://127.0.0.1:8080"),
            "LEAT_DATA": str(self.work / "data"),
            "XDG_CONFIG_HOME": str(self.work / "config"),
            "LEAT_CONTEXT_FILE": str(self.work / "config/leat/contexts.json"),
            "PATH": f"{ROOT}/bin/prometheus/usr/bin:{os.environ['PATH']}",
        }
        self.log = self.work / "log"
        self.process: subprocess.Popen[bytes] | None = None
        stack.callback(self.stop)

    @staticmethod
    def _reserve(stack: contextlib.ExitStack) -> str:
        """Returns a free port. While it is bound, the system gives it to nobody else, but a server can listen on it."""
        holder = stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return str(holder.getsockname()[1])

    def local(self, text: str) -> str:
        """Replaces the ports of the manual by those of this broker."""
        return re.sub(r"\b\d{4}\b", lambda port: self.ports.get(port[0], port[0]), text)

    def ready(self) -> bool:
        probe = ["curl", "-fs", f"{self.env['LEAT_URL']}/readyz"]
        return subprocess.run(probe, stdout=subprocess.DEVNULL, check=False).returncode == 0

    def start(self, *arguments: str) -> None:
        """Starts the broker, unless it runs. With arguments for make, it restarts it."""
        if not arguments and self.process and self.ready():
            return
        self.stop()
        with self.log.open("a") as log:
            command = ["make", "-sC", str(ROOT), "-o", "postgres", "-o", "build", "run", *arguments]
            process = self.process = subprocess.Popen(command, env=self.env, stdout=log, stderr=log)
        deadline = time.monotonic() + TIMEOUT
        while not self.ready():
            if process.poll() is not None or time.monotonic() > deadline:
                raise Failure("the broker did not start")
            time.sleep(0.1)

    def stop(self) -> int:
        process, self.process = self.process, None
        if process and process.poll() is None:
            try:  # signal the broker directly, because its parent make would hide its exit status
                os.kill(int((self.work / "data/lock").read_text().split()[0]), signal.SIGTERM)
            except (FileNotFoundError, IndexError, ProcessLookupError):
                process.terminate()
        return process.wait(TIMEOUT) if process else 0

    def check_end(self) -> None:
        if status := self.stop():
            raise Failure(f"the broker ended with status {status}")
        for cwd in Path("/proc").glob("[0-9]*/cwd"):
            with contextlib.suppress(OSError):
                if cwd.readlink().is_relative_to(self.work):
                    raise Failure(f"left running: {cwd.with_name('cmdline').read_text()}")
        if self.ready():
            raise Failure(f"something still listens on {self.env['LEAT_URL']}")


class Terminal:
    """The shell of one page. It keeps its variables from block to block, and ends at the first failure."""

    def __init__(self, broker: Broker, name: str = "terminal") -> None:
        self.script, self.out = broker.work / f"{name}.sh", broker.work / f"{name}.out"
        self.shell = subprocess.Popen(
            ["bash", "-euo", "pipefail"],
            cwd=broker.work,
            env=broker.env,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    def close(self) -> None:
        send(self.shell.pid, signal.SIGTERM)
        self.shell.communicate()

    def ask(self, command: str) -> int:
        """Runs a command that prints a number."""
        assert self.shell.stdin and self.shell.stdout
        timer = threading.Timer(TIMEOUT, send, (self.shell.pid, signal.SIGKILL))
        timer.start()
        print(command, file=self.shell.stdin, flush=True)
        response = self.shell.stdout.readline()
        timer.cancel()
        if not response:
            status = self.shell.wait()
            raise Failure("took too long" if status == -signal.SIGKILL else f"a command exited with {status}")
        return int(response)

    def printed(self) -> str:
        return self.out.read_text(errors="replace")

    def paste(self, script: str) -> str:
        """Returns the command that runs a script, whose output printed then has."""
        self.script.write_text(script)
        self.out.unlink(missing_ok=True)  # use a new file: a background job may still write to the old one
        self.out.touch()
        return f". {self.script} >{self.out} 2>&1 </dev/null"

    def status_of(self, command: str) -> int:
        """Runs a single command, which may fail."""
        return self.ask(f"{self.paste(command)} && echo 0 || echo $?")

    def run(self, step: Step, script: str) -> None:
        if "until-output" in step.options:
            self.run_until_output(step, self.paste(script))
        elif step.status:
            if (status := self.status_of(script)) != step.status:
                raise Failure(f"exited with {status} instead of {step.status}")
        else:
            self.ask(f"{self.paste(script)}; echo 0")
        if (line := step.missing(self.printed())) is not None:
            raise Failure(f"did not print: {line}")

    def run_until_output(self, step: Step, block: str) -> None:
        """Presses Ctrl-C when the output is there."""
        if not step.output:
            raise Failure("the page shows no output to wait for")
        job = self.ask(f"set -m; ({block}) & set +m; echo $!")
        wait_until(lambda: not send(job, 0) or step.missing(self.printed()) is None)
        if not send(job, signal.SIGINT):
            raise Failure("ended before it was interrupted")
        if (status := self.ask(f"wait {job} && echo 0 || echo $?")) not in (0, 128 + signal.SIGINT):
            raise Failure(f"exited with {status} at Ctrl-C")
