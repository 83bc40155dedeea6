"""Compares this checkout with each release in .ci/releases: gates.py [GATE...]

A gate yields one line for each break. accepted/RELEASE.txt lists exceptions, as a gate and a part of such a line.
"""

import json
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

import griffe

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
OASDIFF = "github.com/oasdiff/oasdiff@v1.39.0"


@dataclass(frozen=True)
class Version:
    source: Path
    binary: Path


def run(*command: str | Path) -> str:
    return subprocess.run(command, cwd=HERE, check=True, stdout=subprocess.PIPE, text=True).stdout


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
def served(version: Version) -> tuple[Any, set[str]]:
    """Starts a broker, and returns its OpenAPI document and its SQL surface."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    with tempfile.TemporaryDirectory() as work:
        Path(work).chmod(0o755)  # PostgreSQL may run as another user
        flags = ["--data", f"{work}/data", "--listen", address, "--database-url="]
        log = Path(work, "log")
        with log.open("w") as out, subprocess.Popen([version.binary, "serve", *flags], stderr=out) as broker:
            try:
                database = await_status(broker, f"http://{address}")["databaseUrl"]
                readme = (version.source / "README.md").read_text()
                surface = run("psql", "-XAt", "-vON_ERROR_STOP=1", f"-vreadme={readme}", "-fsurface.sql", database)
                return get(f"http://{address}/openapi.json"), set(surface.splitlines())
            except OSError as error:
                sys.exit(f"{version.binary}: {error}\n{log.read_text()}")
            finally:
                broker.terminate()


def missing(old: Iterable[str], new: Iterable[str]) -> list[str]:
    offered = set(old)
    if not offered:
        sys.exit("the gate found nothing to compare")
    return [f"{fact}: removed" for fact in offered - set(new)]


def go(old: Version, new: Version) -> Iterable[str]:
    return run("go", "run", ".", old.source, new.source).splitlines()


def names(document: Any) -> Iterator[str]:
    """Yields what oasdiff does not see: error codes, and the schemas of WebSocket frames and generated clients."""
    codes = document["paths"]["/livez"]["get"]["responses"]["default"]["description"].rpartition(":")[2]
    yield from (f"code {code}" for code in re.findall(r"\w+", codes))
    for name, schema in document["components"]["schemas"].items():
        for field, value in schema.get("properties", {}).items():
            yield f"schema {name}.{field} {value.get('type', 'object')}"


def openapi(old: Version, new: Version) -> Iterator[str]:
    before, after = served(old)[0], served(new)[0]
    yield from missing(names(before), names(after))
    with tempfile.TemporaryDirectory() as work:
        files = Path(work, "old.json"), Path(work, "new.json")
        for file, document in zip(files, (before, after), strict=True):
            # oasdiff permits the removal of what is deprecated. Leat does not.
            file.write_text(json.dumps(document).replace('"deprecated": true', '"deprecated": false'))
        report = run("go", "run", OASDIFF, "breaking", *files, "-fjson", "--severity-levels=oasdiff-levels.txt")
    for change in json.loads(report):
        yield f"{change.get('operation')} {change.get('path')}: {change['text']}"


def sql(old: Version, new: Version) -> Iterable[str]:
    return missing(served(old)[1], served(new)[1])


@cache
def help_text(version: Version, *words: str) -> str:
    done = subprocess.run([version.binary, *words, "--help"], capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def flags(text: str) -> dict[str, set[str]]:
    """Maps each flag to its shorthand, its environment variable, and whether it takes a value."""
    found = re.findall(r"^ +(?:(-\w), )?(--[\w-]+)( \S+)?  (.*)", text.partition("\nFlags:")[2], re.MULTILINE)
    return {
        name: {short, "with a value" if value else "without a value", *re.findall(r"\((LEAT_\w+)[=)]", about)} - {""}
        for short, name, value, about in found
    }


def usage(text: str) -> tuple[tuple[str, ...], range]:
    """Returns the command that a help text describes, and how many arguments it takes."""
    line = text.partition("Usage:\n  leat")[2].partition("\n")[0].replace("[flags]", "")
    arguments = re.findall(r" [<\[]", line)
    most = 99 if "..." in line else len(arguments)
    return tuple(re.findall(r" ([a-z-]+)", line)), range(arguments.count(" <"), most + 1)


def cli(old: Version, new: Version, *path: str) -> Iterator[str]:
    before, after, command = help_text(old, *path), help_text(new, *path), " ".join(("leat", *path))
    if usage(after)[0] != path:
        yield f"{command}: removed"
        return
    if set(usage(before)[1]) - set(usage(after)[1]):
        yield f"{command}: takes other arguments"
    listed = flags(after)
    for name, facts in flags(before).items():
        if name in listed:
            yield from (f"{command} {name} {line}" for line in missing(facts, listed[name]))
            continue
        for spelling in (name, *(fact for fact in facts if fact.startswith("-"))):  # it may be hidden
            if re.search("unknown (shorthand )?flag", help_text(new, *path, f"{spelling}=1")):
                yield f"{command} {spelling}: removed"
    children = re.findall(r"^([a-z][\w-]*)\t", complete(old, *path), re.MULTILINE) if "[command]" in before else []
    if not path and not children:
        sys.exit("the gate found no commands")
    for child in set(children) - {"help", "completion"}:
        yield from cli(old, new, *path, child)


def complete(version: Version, *path: str) -> str:
    return subprocess.run([version.binary, "__complete", *path, ""], capture_output=True, text=True, check=True).stdout


def python(old: Version, new: Version) -> Iterator[str]:
    folders = [version.source / "api/client/python" for version in (old, new)]
    if not folders[0].exists():
        return  # the release had no such client
    before, after = (
        griffe.load("leat", search_paths=[folder], resolve_aliases=True, try_relative_path=False) for folder in folders
    )
    for change in griffe.find_breaking_changes(before, after):
        if change.kind != griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE:  # that compares source text
            yield f"{change.obj.path}: {change.kind.value}"


def typescript(old: Version, new: Version) -> Iterator[str]:
    before, after = (version.source / "api/client/typescript" for version in (old, new))
    if not before.exists():
        return  # the release had no such client
    run(ROOT / ".ci/typescript")
    with tempfile.TemporaryDirectory() as work:
        shutil.copytree(before / "src", work, dirs_exist_ok=True)
        shutil.copy(after / "src/openapi.ts", work)  # generated from what the openapi gate compares
        yield from run("node", after / "dist/tests/exports.js", f"{work}/index.ts", after / "src/index.ts").splitlines()


def migrations(old: Version, new: Version) -> Iterator[str]:
    if not (old.source / "migrations/rights.sql").exists():
        return  # format 1 is converted, not migrated
    for file in old.source.glob("migrations/[0-9]*.sql"):
        current = new.source / "migrations" / file.name
        if not current.exists() or current.read_bytes() != file.read_bytes():
            yield f"{file.name}: changed"


GATES: dict[str, Callable[[Version, Version], Iterable[str]]] = {
    "go": go,
    "openapi": openapi,
    "cli": cli,
    "sql": sql,
    "migrations": migrations,
    "python": python,
    "typescript": typescript,
}


def passes(release: str, gate: str) -> bool:
    source = Path(run(ROOT / ".ci/released", release).strip())
    file = HERE / "accepted" / f"{release}.txt"
    lines = file.read_text().splitlines() if file.exists() else []
    accepted = tuple(line.removeprefix(f"{gate} ") for line in lines if line.startswith(f"{gate} "))
    found = sorted(set(GATES[gate](Version(source, source / "leat"), Version(ROOT, ROOT / "bin/leat"))))
    errors = [line for line in found if not any(one in line for one in accepted)]
    errors += [f"{one} is accepted, but does not occur" for one in accepted if not any(one in line for line in found)]
    print(f"{'FAILED' if errors else 'passed'}: {gate} against {release}", *errors, sep="\n    ", flush=True)
    return not errors


if __name__ == "__main__":
    chosen = sys.argv[1:] or list(GATES)
    if not set(chosen) <= set(GATES):
        sys.exit(f"the gates are: {', '.join(GATES)}")
    results = [passes(release, gate) for release in run(ROOT / ".ci/released").split() for gate in chosen]
    sys.exit(0 if results and all(results) else 1)
