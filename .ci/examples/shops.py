"""Checks the example applications. .ci/shops describes the arguments."""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from functools import cache, partial
from pathlib import Path

from pages import Failure
from programs import unchecked
from shop_days import INCIDENTS, run_days
from shop_network import reserve_port
from shop_trial import WEB, expect, run_trial, status_of, wait_until
from terminal import PROGRAM

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
EXAMPLES = ROOT / "docs/examples"
SHOP = EXAMPLES / "shop"
UPGRADE_STEPS = HERE / "upgrade.patch"

# The name of each planted fault: a file, a text in it, what replaces the text, and how the trial has to fail.
FAULTS = {
    "no inbox": (
        "django/shop/workers.py",
        "inbox.once(connection, message, write_invoice)",
        "__import__('django.db').db.transaction.atomic(write_invoice)(None)",
        "workers are killed: invoices: too many",
    ),
    "a publish outside the transaction": (
        "fastify/src/worker.ts",
        "client.publishTx(tx, ",
        "client.publish(",
        "sessions are terminated: receipts: too many",
    ),
    "a retry instead of a snooze": (
        "fastapi/shop/worker.py",
        "leat.Snooze(",
        "RuntimeError(",
        "payments are busy: ",
    ),
    "no wait for the read model": (
        "django/shop/views.py",
        'stored[0]["offset"]',
        "0",
        "payments are busy: the response to an order",
    ),
    "few retries of a queue": (
        "gorm/leat.yml",
        "billing: {}",
        "billing: {policy: {maxDeliveries: 5}}",
        "dependencies fail: dead letters",
    ),
    "the default retries of a point": (
        "gorm/leat.yml",
        "maxAttempts: 20, ",
        "",
        "dependencies fail: worker has ended",
    ),
    "a point for one reader": (
        "gorm/leat.yml",
        "singleActive: true, ",
        "",
        "dependencies fail: worker has ended",
    ),
}

Checks = dict[str, Callable[[], object]]


def run(folder: Path, *command: str | Path) -> str:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failure(f"{' '.join(map(str, command))}:\n{done.stdout}{done.stderr}")
    return done.stdout


@cache
def install(folder: Path) -> dict[str, str]:
    """Builds an example, which checks the types of Go and TypeScript, and returns the environment of its processes."""
    if (folder / "go.mod").exists() and folder.parent != EXAMPLES:
        run(folder, "go", "mod", "tidy")  # today's client may need newer modules than the copy names
    return dict(entry.split("=", 1) for entry in run(folder, SHOP, "env", "-0").split("\0") if entry)


def lint(folders: list[Path]) -> None:
    """Go is left to make lint, which has the linter."""
    python = {HERE: ["shops.py", str(EXAMPLES / "payments.py"), str(EXAMPLES / "http_consumer.py")]}
    for folder in folders:
        if (folder / "package.json").exists():
            biome = ROOT / "api/client/typescript/node_modules/.bin/biome"
            run(folder, biome, "check", "--error-on-warnings", f"--config-path={ROOT / 'api/console'}", "src")
            run(folder, "npm", "run", "--silent", "check")
        elif (folder / "requirements.txt").exists():
            python[folder] = ["shop"]
    run(ROOT, sys.executable, "-m", "ruff", "check", "--config", ".ci/ruff.toml", *python)
    for folder, sources in python.items():  # one after the other, because they share a cache
        run(folder, sys.executable, "-m", "mypy", "--config-file", HERE / "mypy.ini", *sources)


def try_as_a_reader(folder: Path) -> None:
    """Runs ../shop run, places an order, and stops it."""
    with ExitStack() as stack, tempfile.TemporaryFile("w+") as log:
        web, broker, payments = (str(reserve_port(stack)) for _ in range(3))
        ports = {"PORT": web, "BROKER_PORT": broker, "PAYMENTS_URL": f"http://127.0.0.1:{payments}/charges"}
        environment = os.environ | ports
        ann = f"http://127.0.0.1:{web}/customers/ann"
        with subprocess.Popen([SHOP, "run"], cwd=folder, env=environment, stdout=log, stderr=log) as shop:
            try:
                wait_until(
                    "it responds", lambda: status_of(ann) == 404, lambda: expect("its status", shop.poll(), None)
                )
                expect("the order is accepted", WEB.post(f"{ann}/orders", json={"cents": 1}).is_success, True)
                wait_until("the read model has it", lambda: status_of(ann) == 200, lambda: None)
            except Failure as failure:
                log.seek(0)
                raise Failure(f"{failure}\n{log.read()}") from None
            finally:
                shop.terminate()
    expect("its status", shop.returncode, 0)


def copy(folder: Path, under: str) -> Path:
    """Puts an example as deep below the root as the originals are, so that its relative paths lead to this checkout."""
    target = ROOT / "bin" / under / folder.name
    shutil.rmtree(target, ignore_errors=True)
    built = (EXAMPLES / ".gitignore").read_text().split()
    return Path(shutil.copytree(folder, target, ignore=shutil.ignore_patterns(*built)))


def upgraded_release() -> Path:
    """Copies the last release's examples, applies the upgrade steps to them, and returns the folder that holds them."""
    version = run(ROOT, ".ci/released").split()[-1]
    source = Path(run(ROOT, ".ci/released", version).strip())
    under = "released-shops"
    shutil.rmtree(ROOT / "bin" / under, ignore_errors=True)
    for procfile in source.glob("docs/examples/*/Procfile"):
        copy(procfile.parent, under)
    if UPGRADE_STEPS.exists():
        run(ROOT, "git", "apply", "-p3", f"--directory=bin/{under}", UPGRADE_STEPS)
    return ROOT / "bin" / under


def altered(stack: ExitStack, file: str, text: str, replacement: str) -> Path:
    """Returns a copy of an example in which a file has another text. The stack removes it."""
    example, _, path = file.partition("/")
    under = stack.enter_context(tempfile.TemporaryDirectory(prefix="altered-shop-", dir=ROOT / "bin"))
    folder = copy(EXAMPLES / example, Path(under).name)
    source = (folder / path).read_text()
    expect(f"{file} has {text}", text in source, True)
    (folder / path).write_text(source.replace(text, replacement))
    return folder


def expect_failure(trial: Callable[[], None], symptom: str) -> None:
    try:
        trial()
    except Failure as failure:
        if not str(failure).startswith(symptom):
            raise
    else:
        raise Failure("the trial has passed")


def find_planted(name: str) -> None:
    file, text, replacement, symptom = FAULTS[name]
    with ExitStack() as stack:
        folder = altered(stack, file, text, replacement)
        expect_failure(partial(run_trial, folder, install(folder)), symptom)


def ten_days(incidents: Iterable[int], program: Path = PROGRAM) -> None:
    if sys.platform != "linux" or not shutil.which("cc"):
        unchecked("the shop's first ten days, because their clock needs Linux and a C compiler")
        return
    folder = EXAMPLES / "django"
    with ExitStack() as stack:
        release = partial(altered, stack, "django/shop/workers.py")
        run_days(program, folder, install(folder), release, set(incidents))


def find_patched(patch: Path) -> None:
    """Builds Leat with a fault, and leaves the work tree as it is."""
    text = patch.read_text()
    [(incident, symptom)] = re.findall(r"^Found by: \.ci/shops --days (\d)\nSymptom: (.*)", text, re.M)
    with tempfile.TemporaryDirectory() as name:
        work, files = Path(name), re.findall(r"^\+\+\+ b/(.*)", text, re.M)
        work.chmod(0o755)
        run(ROOT, "cp", "--parents", *files, work)
        run(work, "git", "apply", patch)
        overlay, program = work / "overlay.json", work / "leat"
        overlay.write_text(json.dumps({"Replace": {file: str(work / file) for file in files}}))
        flags = "GOFLAGS=" + run(ROOT, ".ci/goflags").strip()
        run(ROOT, "env", flags, "CGO_ENABLED=0", "go", "build", "-overlay", overlay, "-o", program, "./cmd/leat")
        expect_failure(partial(ten_days, [int(incident)], program), symptom)


def find_faults(names: list[str]) -> bool:
    finders: Checks = {name: partial(find_planted, name) for name in FAULTS}
    finders |= {patch.stem: partial(find_patched, patch) for patch in sorted(HERE.glob("testdata/faults/*.patch"))}
    if set(names) - set(finders):
        sys.exit(f"the faults are: {', '.join(finders)}")
    return all_pass({f"finding {name}": finders[name] for name in names or finders})


def passes(name: str, check: Callable[[], object]) -> bool:
    began, report = time.monotonic(), ""
    try:
        check()
    except Failure as failure:
        report = f"{failure}\n"
    print(f"{'FAILED' if report else 'passed'} {name} ({time.monotonic() - began:.0f}s)\n{report}", end="", flush=True)
    return not report


def all_pass(checks: Checks) -> bool:
    with ThreadPoolExecutor(6) as threads:  # four trials wait side by side, and other checks use that time
        return all(list(threads.map(passes, checks, checks.values())))


@contextmanager
def sandbox() -> Iterator[None]:
    """Gives the trials and the examples' own tests one PostgreSQL server."""
    pipe = subprocess.PIPE
    with subprocess.Popen(["leat", "sandbox", "--attached"], stdin=pipe, stdout=pipe, text=True) as process:
        assert process.stdout
        os.environ["LEAT_SANDBOX_URL"] = process.stdout.readline().strip() or sys.exit("leat sandbox did not start")
        yield


def chosen(examples: Path, names: list[str]) -> list[Path]:
    folders = {file.parent.name: file.parent for file in sorted(examples.glob("*/Procfile"))}
    if not folders or set(names) - set(folders):
        sys.exit(f"the examples in {examples} are: {', '.join(folders) or 'none'}")
    if "fastify" in (names or folders) and not shutil.which("npm"):
        if subprocess.call([ROOT / ".ci/unchecked", "the example fastify, because there is no Node.js"]):
            sys.exit(1)
        del folders["fastify"]
    return [folder for name, folder in folders.items() if name in (names or folders)]


def main(release: bool, faults: bool, only_lint: bool, no_lint: bool, names: list[str]) -> bool:
    if faults:
        return find_faults(names)
    folders = chosen(upgraded_release() if release else EXAMPLES, names)
    if not all_pass({f"{folder.name}: build": partial(install, folder) for folder in folders}):
        return False
    if only_lint:
        return passes("lint", partial(lint, folders))
    trial = partial(run_trial, released=release)
    checks: Checks = {f"{folder.name}: trial": partial(trial, folder, install(folder)) for folder in folders}
    if not release and not no_lint:
        checks["lint"] = partial(lint, folders)
    if not release:
        checks |= {f"{folder.name}: ../shop run": partial(try_as_a_reader, folder) for folder in folders[-1:]}
    checks |= {f"{folder.name}: tests": partial(run, folder, SHOP, "test") for folder in folders}
    return all_pass(checks)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog=".ci/shops")
    parser.add_argument("--release", action="store_true")
    parser.add_argument("--faults", action="store_true")
    parser.add_argument("--lint", action="store_true", dest="only_lint")
    parser.add_argument("--no-lint", action="store_true")
    parser.add_argument("--days", nargs="*", type=int, choices=INCIDENTS)
    parser.add_argument("names", nargs="*")
    arguments = vars(parser.parse_args())
    if (incidents := arguments.pop("days")) is not None:
        sys.exit(not passes("the first ten days", partial(ten_days, incidents or INCIDENTS)))
    with nullcontext() if arguments["only_lint"] else sandbox():
        sys.exit(not main(**arguments))
