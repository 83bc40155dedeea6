"""Uses the program for Windows under Wine. .ci/systems/windows runs these tests, with a broker at LEAT_URL."""

import json
import os
import re
import shlex
import subprocess
import tempfile
import threading
import unittest
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SHARED = Path(os.environ["WINE_SHARED"])  # drive D:, and the working directory
URL = os.environ["LEAT_URL"]
TIMEOUT = 120
WINDOWS = "wine", "leat.exe"
# Contexts are in their default place.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("LEAT_CONTEXT", "AWS_"))}


def run(*command: str, stdin: bytes = b"", status: int = 0, **variables: str) -> subprocess.CompletedProcess[bytes]:
    # The output is a file, because Wine cannot tell consume and tail what the reader of a Unix pipe has taken.
    with tempfile.TemporaryFile() as output:
        environment = ENVIRONMENT | variables
        done = subprocess.run(command, input=stdin, stdout=output, stderr=subprocess.PIPE, cwd=SHARED, env=environment, timeout=TIMEOUT, check=False)
        output.seek(0)
        done.stdout = output.read()
    assert done.returncode == status, f"{command} exited with {done.returncode}: {done.stderr.decode(errors='replace')}"
    return done


def windows(line: str, stdin: bytes = b"", **variables: str) -> str:
    """Runs leat.exe. The words of the line may be quoted, and backslashes stay."""
    return run(*WINDOWS, *shlex.split(line.replace("\\", "\\\\")), stdin=stdin, status=0, **variables).stdout.decode()


def refusal(line: str, status: int) -> str:
    return run(*WINDOWS, *line.split(), status=status).stderr.decode()


def linux(line: str, stdin: bytes = b"") -> str:
    return run(str(ROOT / "bin/leat"), *shlex.split(line), stdin=stdin, LEAT_CONTEXT_FILE=os.devnull).stdout.decode()


def go_for_windows(*arguments: str) -> None:
    flags = subprocess.check_output([ROOT / ".ci/goflags"], text=True).strip()
    variables = {"GOOS": "windows", "GOARCH": "amd64", "CGO_ENABLED": "0", "GOFLAGS": flags}
    subprocess.run(["go", *arguments], cwd=ROOT, env=os.environ | variables, check=True)


def block(page: str, language: str) -> str:
    return str(re.findall(rf"^```{language}\n(.*?)^```$", (ROOT / page).read_text(), re.M | re.S)[0])


def setUpModule() -> None:
    [release] = ROOT.glob("bin/release/leat-*-windows-amd64.zip")
    with zipfile.ZipFile(release) as archive:
        archive.extractall(SHARED)


class Commands(unittest.TestCase):
    def test_queues(self) -> None:
        windows("channel declare jobs")
        (SHARED / "jobs from Notepad.txt").write_text('{"to":"Zoë"}\r\n{"to":"Ann"}\r\n', "utf-16")
        windows(r'publish jobs --lines --file "D:\jobs from Notepad.txt" --key größe')
        receipt = windows("poll jobs --field receipt").strip()
        windows(f"nack jobs {receipt} --action deadLetter --reason broken")
        for line in "peek jobs -o json", "dead-letters list jobs -o csv", f"trace {receipt} -o json", "log --channel jobs", "find jobs --all --since 1h -o csv":
            with self.subTest(line):
                self.assertIn("jobs" if line.startswith("trace") else "größe", output := windows(line))
                self.assertEqual(output, linux(line))
        windows("dead-letters recover jobs --all")
        self.assertCountEqual(windows("consume jobs --count 2 --field payload.to").split(), ["Zoë", "Ann"])

    def test_streams(self) -> None:
        windows("channel declare fares --kind stream")
        windows("publish fares --lines", b"1\r\n2\r\n")
        for expected in "1\n", "2\n":
            self.assertEqual(windows("tail fares --point ledger --from earliest --count 1 --field payload"), expected)

    def test_operations(self) -> None:
        (SHARED / "leat.yml").write_bytes(b"channels:\r\n  - name: declared\r\n")
        windows(r"config apply D:\leat.yml")
        self.assertIn("declared", windows("config export"))
        windows("schedule declare nightly 1 --cron @daily --zone Europe/Berlin --to declared")
        self.assertIn("Europe/Berlin", windows("schedule list"))
        for line in "status", "ready", "stats", "verify", "rebuild", "bench publish --count 10":
            with self.subTest(line):
                windows(line)

    def test_the_installation_page(self) -> None:
        linux("channel declare orders")
        (SHARED / "order.json").write_text('{"order":4711}')
        (SHARED / "prod.token").write_text("unused\r\n")
        example = block("docs/reference/platforms.md", "powershell").replace("https://leat.example", URL)
        commands = re.findall(r"^leat ([^>\n]*)", example, re.M)
        self.addCleanup(windows, "context unset")
        printed = [windows(line, LEAT_URL="") for line in commands]
        self.assertIn("4711", printed[-1])

    def test_concurrent_saves_keep_every_context(self) -> None:
        names = [f"broker{n}" for n in range(12)]
        with ThreadPoolExecutor(len(names)) as threads:
            list(threads.map(windows, [f"context save {name} --url {URL}" for name in names]))
        self.assertLessEqual(set(names), set(windows("context list --field name").split()))

    def test_a_closed_pipe_leaves_the_messages(self) -> None:
        linux("channel declare piped")
        linux("publish piped 1")
        reader, writer = os.pipe()
        os.close(reader)
        with open(writer) as closed:
            done = subprocess.run([*WINDOWS, "consume", "piped"], stdout=closed, env=ENVIRONMENT, timeout=TIMEOUT, check=False)
        self.assertEqual(done.returncode, 141)
        self.assertEqual(json.loads(linux("poll piped -o json"))["deliveries"][0]["attempt"], 1)

    def test_archives_and_proofs(self) -> None:
        linux("channel declare audited")
        message = linux("publish audited 4711 --field messageId").strip()
        linux("archive --to 'the archive'")
        linux("publish audited 4712")
        linux("archive --to 'the archive' --format parquet")
        # Windows PowerShell redirects output as UTF-16.
        (SHARED / "leat.pub").write_text(windows("log key"), "utf-16")
        (SHARED / "proof.json").write_text(windows(f"trace {message} --proof"), "utf-16")
        windows(r"verify --proof D:\proof.json --key .\leat.pub")
        events = linux("log --archive 'the archive'")
        self.assertIn("4712", events)
        for path in r"D:\the archive", "D:\\the archive\\", "D://the archive", "file:///D:/the archive", r".\the archive":
            with self.subTest(path):
                self.assertEqual(windows(f'log --archive "{path}"'), events)
        self.assertIn("audited", windows(rf'trace {message} --archive "D:\the archive"'))
        windows(r'verify --archive "D:\the archive" --key leat.pub')

        next(SHARED.glob("the archive/*.parquet")).unlink()
        run(*WINDOWS, "verify", "--archive", r"D:\the archive", status=3)

    def test_files_are_synced_and_removed(self) -> None:
        go_for_windows("test", "-c", "-vet=off", "-o", f"{SHARED}/safefile.exe", "./eventstore/safefile")
        self.assertIn(b"--- PASS", run("wine", "safefile.exe", "-test.v").stdout)

    def test_signing_keys(self) -> None:
        windows(r"signing-key create D:\signing.key")
        self.assertEqual(windows(r"signing-key rotate D:\signing.key"), linux("signing-key show signing.key"))

    def test_what_needs_unix_is_refused(self) -> None:
        before = set(SHARED.iterdir())
        for line in (
            "serve",
            "sandbox",
            "archive --to new",
            "archive --to s3://bucket --index",
            "erase --key a --archive new --yes",
            "restore --archive old --data new",
            "consume jobs --exec dir",
        ):
            with self.subTest(line):
                self.assertIn("WSL", refusal(line, 2))
        self.assertEqual(set(SHARED.iterdir()), before)

    def test_the_worker_of_the_readme(self) -> None:
        with tempfile.TemporaryDirectory(prefix="_windows", dir=ROOT / "bin") as folder:
            Path(folder, "mailer.go").write_text(block("README.md", "go").replace("http://127.0.0.1:8080", URL))
            go_for_windows("build", "-C", folder, "-o", f"{SHARED}/mailer.exe")
        linux("channel declare welcome-mails")
        windows("publish welcome-mails --file -", b'{"to":"ann@example.com"}')
        with subprocess.Popen(["wine", "mailer.exe"], stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as worker:
            timer = threading.Timer(TIMEOUT, worker.kill)
            timer.start()
            self.addCleanup(timer.cancel)
            assert worker.stderr
            line = worker.stderr.readline()
            worker.kill()
        self.assertIn("sent to ann@example.com", line)


unittest.main(verbosity=2)
