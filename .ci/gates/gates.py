"""Compares this checkout with the releases in .ci/releases: gates.py [GATE...]

Without arguments, it runs all gates except those that the environment variable SKIP_GATES names.

A gate yields one line for each break. accepted/RELEASE.txt lists exceptions, as a gate and a part of such a line.
Each release has passed the gates against the one before it, so a comparison with the newest covers them all. Only the
command line is compared with every release, because a later one hides deprecated commands and flags.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import griffe
from generated_clients import closed_responses, go_client_errors, moved_parameters
from surface import HERE, ROOT, Version, help_text, lines, release, run

OASDIFF = "github.com/oasdiff/oasdiff@v1.39.0"


def missing(old: Iterable[str], new: Iterable[str]) -> list[str]:
    offered = set(old)
    if not offered:
        sys.exit("the gate found nothing to compare")
    return [f"{fact}: removed" for fact in offered - set(new)]


def names(document: Any) -> Iterator[str]:
    """Yields what oasdiff does not see: error codes, and the schemas of WebSocket frames and generated clients."""
    in_each_operation = document["paths"]["/livez"]["get"]["responses"]["default"]["description"]  # up to 1.6.0
    codes = document["components"]["schemas"]["Problem"].get("description", in_each_operation).rpartition(":")[2]
    yield from (f"code {code}" for code in re.findall(r"\w+", codes))
    for name, schema in document["components"]["schemas"].items():
        for field, value in schema.get("properties", {}).items():
            yield f"schema {name}.{field} {value.get('type', 'object')}"


def openapi(old: Version, new: Version) -> Iterator[str]:
    files = old.openapi(), new.openapi()
    before, after = (json.loads(file.read_text()) for file in files)
    yield from missing(names(before), names(after))
    yield from closed_responses(after)
    yield from moved_parameters(before, after)
    report = run("go", "run", OASDIFF, "breaking", *files, "-fjson", "--severity-levels=oasdiff-levels.txt")
    for change in json.loads(report):
        yield f"{change.get('operation')} {change.get('path')}: {change['text']}"


def generated(_: Version, new: Version) -> Iterable[str]:
    return go_client_errors(run(new.binary, "openapi"))


def sql(old: Version, new: Version) -> Iterable[str]:
    return missing(old.sql(), new.sql())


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


def cli(old: Version, new: Version) -> Iterator[str]:
    for words, before in old.commands().items():
        yield from command_breaks(tuple(words.split()), before, new)


def command_breaks(path: tuple[str, ...], before: str, new: Version) -> Iterator[str]:
    after, command = help_text(new, *path), " ".join(("leat", *path))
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
        for spelling in (name, *(fact for fact in facts if fact.startswith("-"))):  # probe for a hidden flag
            if re.search("unknown (shorthand )?flag", help_text(new, *path, f"{spelling}=1")):
                yield f"{command} {spelling}: removed"


def python_package(version: Version) -> griffe.Object | griffe.Alias:
    folder = version.source / "api/client/python"
    return griffe.load("leat", search_paths=[folder], resolve_aliases=True, try_relative_path=False)


def python(old: Version, new: Version) -> Iterator[str]:
    for change in griffe.find_breaking_changes(python_package(old), python_package(new)):
        if change.kind != griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE:  # noisy: griffe compares only source text
            yield f"{change.obj.path}: {change.kind.value}"


def typescript(old: Version, new: Version) -> Iterable[str]:
    client = Path("api/client/typescript")
    run(ROOT / ".ci/typescript", "types")
    # Compile only exports.ts: a full build would also type-check the client's tests, which is slow.
    options = "--noCheck", "--noResolve", "--target", "esnext", "--outDir", ROOT / client / "dist/tests"
    run(ROOT / client / "node_modules/.bin/tsc", ROOT / client / "src/tests/exports.ts", *options)
    copy = Path(shutil.copytree(old.source / client / "src", new.store / old.source.name))
    # Give both versions the current API types: they are generated from the OpenAPI document, which
    # has its own compatibility check.
    (copy / "openapi.ts").write_text(f"export * from {json.dumps(str(ROOT / client / 'src/openapi.js'))}")
    report = run("node", ROOT / client / "dist/tests/exports.js", ROOT / client / "src/index.ts", copy / "index.ts")
    return list(json.loads(report)[0])


def migrations(old: Version, new: Version) -> Iterator[str]:
    for file in old.source.glob("migrations/[0-9]*.sql"):
        current = new.source / "migrations" / file.name
        if not current.exists() or current.read_bytes() != file.read_bytes():
            yield f"{file.name}: changed"


def examples(old: Version, new: Version) -> Iterator[str]:
    """Runs the release's example applications, which notice a change of behavior that keeps every name."""
    done = subprocess.run([new.source / ".ci/shops", "--release", old.source], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        print(done.stdout, flush=True)
        yield from re.findall(r"^FAILED (.*) \(\d+s\)$", done.stdout, re.MULTILINE) or ["the examples did not run"]


GATES: dict[str, Callable[[Version, Version], Iterable[str]]] = {
    "openapi": openapi,
    "generated": generated,
    "cli": cli,
    "sql": sql,
    "migrations": migrations,
    "python": python,
    "typescript": typescript,
    "examples": examples,
}


def releases(gate: str) -> list[str]:
    versions = lines(ROOT / ".ci/released")
    if gate == "examples" and not (release(versions[-1]).source / "docs/examples").exists():
        print(f"skipped: examples, because {versions[-1]} has none", flush=True)
        return []
    return versions if gate == "cli" else versions[-1:]


def passes(name: str, gate: str, current: Version) -> bool:
    file = HERE / "accepted" / f"{name}.txt"
    entries = file.read_text().splitlines() if file.exists() else []
    accepted = tuple(line.removeprefix(f"{gate} ") for line in entries if line.startswith(f"{gate} "))
    found = sorted(set(GATES[gate](release(name), current)))
    errors = [line for line in found if not any(one in line for one in accepted)]
    errors += [f"{one} is accepted, but does not occur" for one in accepted if not any(one in line for line in found)]
    print(f"{'FAILED' if errors else 'passed'}: {gate} against {name}", *errors, sep="\n    ", flush=True)
    return not errors


if __name__ == "__main__":
    chosen = sys.argv[1:] or [gate for gate in GATES if gate not in os.environ.get("SKIP_GATES", "").split()]
    if not set(chosen) <= set(GATES):
        sys.exit(f"the gates are: {', '.join(GATES)}")
    with tempfile.TemporaryDirectory() as work:
        checkout = Version(ROOT, ROOT / "bin/leat", Path(work))
        results = [passes(name, gate, checkout) for gate in chosen for name in releases(gate)]
    sys.exit(0 if all(results) and (results or chosen == ["examples"]) else 1)
