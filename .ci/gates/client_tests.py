"""The gate that runs a release's own client tests, unchanged, against today's clients and broker.

CI already runs each released test that today's suites still have word for word, with the same helpers. So the gate runs
only those whose text has changed or is gone, and those that use such a helper. ALL=1 runs them all.

To leave a test out, name it in left_out.txt.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from surface import HERE, ROOT, Version, lines, run

CLIENT = Path("api/client")
PYTHON, TYPESCRIPT, DRIVER = CLIENT / "python/tests", CLIENT / "typescript/src/tests", CLIENT / "internal/driver"
INTEGRATION = CLIENT / "internal/integration"
"""has the Go tests that need the broker's packages. Up to 1.10.0, they were beside the code that they test"""
COPY = ROOT / "bin/released-clients"
"""has today's clients with the released tests, which find the program and the drivers by relative paths"""

TEST = re.compile(r"""^(?:def (test_\w+)|func ((?:Test|Example|Fuzz)\w*)\(|test\(['"](.+?)['"], )""", re.MULTILINE)
SETUP = re.compile(r'"""|(?://.*\n)*(?:package|import|from) |(?://.*\n)*func TestMain\(')
"""docstrings, imports and TestMain assert nothing"""
WHOLE = ""
"""in the place of a test's name: all tests of a file"""

Chosen = dict[Path, set[str]]
"""the names of the tests to run, by file"""


def declarations(text: str) -> set[str]:
    """Splits a file at its top level. Each entry of a list of scenarios or of test files stands by itself."""
    found = set()
    for block in re.split(r"\n\n+(?=\S)", text.strip()):
        if block.startswith("SCENARIOS") or "\nimport './" in block:
            found |= set(block.splitlines())
        elif not SETUP.match(block):
            found.add(block)
    return found


def changes(old: str, new: str) -> set[str]:
    r"""Returns the tests and scenarios of a file that it no longer has, and WHOLE if the same goes for a helper.

    >>> old = "import a\n\ndef wait(): 1\n\ndef test_a(): 2\n\ndef crash(s): 3\n\nSCENARIOS = [\n    crash,\n]\n"
    >>> changes(old, old.replace("import a", "import b").replace("\n]", "\n    stall,\n]") + "\ndef test_b(): 4")
    set()
    >>> changes(old, old.replace("def test_a", "@skip\ndef test_a"))
    {'test_a'}
    >>> changes(old, old.replace("3", "pass")), changes(old, old.replace("    crash,\n", ""))
    ({'crash'}, {'crash'})
    >>> changes(old, old.replace("1", "pass"))
    {''}
    >>> sorted(changes("func TestA(t T) {\n\tone()\n\n\ttwo()\n}\n\ntest('it works', () => {})", ""))
    ['TestA', 'it works']
    """
    names = set()
    for block in declarations(old) - declarations(new):
        scenario = re.match(r"(?:def |    )(\w+)[(,]", block)
        if tests := TEST.findall(block):
            names |= set(map("".join, tests))
        else:
            names.add(scenario[1] if scenario and f"\n    {scenario[1]},\n" in old else WHOLE)
    return names


def read_tests(root: Path) -> dict[Path, str]:
    patterns = (
        f"{PYTHON}/*.py",
        f"{TYPESCRIPT}/*.ts",
        f"{DRIVER}/**/*.go",
        f"{CLIENT}/*_test.go",
        f"{CLIENT}/*/*_test.go",
        f"{INTEGRATION}/*_test.go",
    )
    return {file.relative_to(root): file.read_text() for pattern in patterns for file in root.glob(pattern)}


def needs(file: Path, texts: dict[Path, str]) -> set[Path]:
    """Returns a file, and the other test files on which it depends."""
    if file.suffix == ".go":
        # broker_test.go only starts brokers, which is up to today's servertest anyway.
        return {other for other in texts if other.parent == file.parent and other.name != "broker_test.go"}
    found, unread = set(), {file, PYTHON / "conftest.py" if file.suffix == ".py" else TYPESCRIPT / "index.ts"}
    while unread:
        found.add(one := unread.pop())
        imports = re.findall(r"^ *(?:from|import) (\w+)|(?:from |import\()'\./(\w+)\.js'", texts[one], re.MULTILINE)
        used = {one.with_stem("".join(name)) for name in imports}
        if one.name == "test_contract.py":
            used |= {other for other in texts if other.stem == "driver" or DRIVER in other.parents}
        unread |= (used & texts.keys()) - found
    return found


def current_text(file: Path, new: dict[Path, str]) -> str:
    r"""Returns today's text of a released file, which may have moved to INTEGRATION as a whole or in part.

    >>> file, moved = CLIENT / "pgtx/a_test.go", INTEGRATION / "a_test.go"
    >>> current_text(file, {moved: "b"}), current_text(file, {file: "a", moved: "b"}), current_text(file, {})
    ('b', 'a\n\nb', '')
    """
    return "\n\n".join(new[place] for place in (file, INTEGRATION / file.name) if place in new)


def choose(old: dict[Path, str], new: dict[Path, str], left_out: set[str]) -> Chosen:
    r"""Returns the released tests that today's suites do not run.

    >>> a, b, helper, conftest = (PYTHON / f"{name}.py" for name in ("test_a", "test_b", "network", "conftest"))
    >>> old = {a: "import network\n\ndef test_a(): 1", b: "def test_b(): 2", helper: "CUT = 3", conftest: ""}
    >>> choose(old, old, set()), choose(old, old | {b: ""}, {"test_b"})
    ({}, {})
    >>> choose(old, old | {b: "", helper: "CUT = 0"}, set()) == {a: {WHOLE}, b: {"test_b"}}
    True
    """
    changed = {file: changes(text, current_text(file, new)) - left_out for file, text in old.items()}
    chosen = {}
    for file, text in old.items():
        if TEST.search(text) or f"import './{file.stem}.js'" in old.get(TYPESCRIPT / "index.ts", ""):
            if os.environ.get("ALL") or any(WHOLE in changed[other] for other in needs(file, old)):
                chosen[file] = {WHOLE}
            elif changed[file] - {WHOLE, "TestMain"}:
                chosen[file] = changed[file]
    return chosen


def left_out_by(listing: str, version: str) -> set[str]:
    r"""Returns the tests of a release that left_out.txt names.

    >>> sorted(left_out_by("# 2.0 why\n2.0 test_a\n2.0 it works\n1.0 test_b", "2.0"))
    ['it works', 'test_a']
    """
    return set(re.findall(rf"^{re.escape(version)} (.+)", listing, re.MULTILINE))


def failure(what: str, folder: Path, *command: str | Path, **environment: str) -> Iterator[str]:
    """Runs tests. If they fail, it prints their output and yields a line."""
    variables, pipe = os.environ | environment, subprocess.PIPE
    done = subprocess.run(
        command, cwd=folder, env=variables, stdout=pipe, stderr=subprocess.STDOUT, text=True, check=False
    )
    if done.returncode:
        print(done.stdout, flush=True)
        yield f"{what}: fix the break, or name the test in .ci/gates/left_out.txt"


def go_overlay(old: Version, files: Iterable[Path]) -> str:
    """Returns the flag with which Go compiles the released tests and drivers in the place of today's."""
    replaced = {str(ROOT / file): "" for file in read_tests(ROOT) if file.suffix == ".go"}
    replaced |= {str(ROOT / file): str(old.source / file) for file in files if file.suffix == ".go"}
    (overlay := COPY / "overlay.json").write_text(json.dumps({"Replace": replaced}))
    return f"-overlay={overlay}"


def copy_client(old: Version, tests: Path, home: Path) -> None:
    """Copies today's Python or TypeScript client, with the release's tests and the README that they run."""
    ignored = shutil.ignore_patterns("tests", "node_modules", "dist", ".*", "__pycache__")
    shutil.copytree(ROOT / home, COPY / home, ignore=ignored)
    shutil.copytree(old.source / tests, COPY / tests)
    shutil.copy(old.source / home / "README.md", COPY / home)


def build_typescript(old: Version, with_prisma: bool) -> dict[str, str]:
    """Returns the environment of the built tests and driver."""
    home = CLIENT / "typescript"
    run(ROOT / ".ci/typescript", *([] if with_prisma else ["types"]))
    copy_client(old, TYPESCRIPT, home)
    (COPY / home / "node_modules").symlink_to(ROOT / home / "node_modules")
    subprocess.run(["npm", "run", "--silent", "build"], cwd=COPY / home, check=True)
    environment = {"LEAT_TEST_PRISMA": lines(ROOT / ".ci/prisma/install")[0]} if with_prisma else {}
    if lines("node", "-p", "typeof WebSocket") != ["function"]:
        environment["NODE_OPTIONS"] = "--experimental-websocket"
    return environment


def clients(old: Version, new: Version) -> Iterator[str]:
    texts, version = read_tests(old.source), (old.source / "cmd/leat/VERSION").read_text().strip()
    left_out = left_out_by((HERE / "left_out.txt").read_text(), version)
    known = {name for text in texts.values() for name in changes(text, "")}
    if not known:
        sys.exit("the gate found no client tests")
    yield from (f"{name}: left out, but the release has no such test" for name in left_out - known)
    chosen = choose(texts, read_tests(new.source), left_out)
    go, python, typescript = ({f: chosen[f] for f in sorted(chosen) if f.suffix == s} for s in (".go", ".py", ".ts"))
    needed = {other for file in chosen for other in needs(file, texts)}
    print(f"released client tests: running those of {len(chosen)} files, leaving out {len(left_out)}", flush=True)

    shutil.rmtree(COPY, ignore_errors=True)
    (COPY / "bin").mkdir(parents=True)
    (COPY / "bin/leat").symlink_to(new.binary)
    (COPY / "docs").symlink_to(old.source / "docs")  # some tests run the recipes of the manual
    overlay, environment = go_overlay(old, texts), {}
    skipped = "|".join(map(re.escape, sorted(left_out))).replace("\\ ", " ") or "none"
    if typescript or DRIVER / "main.go" in needed:
        environment = build_typescript(old, TYPESCRIPT / "databases.ts" in needed)

    if go:
        names = "|".join(name or ".*" for names in go.values() for name in names)
        flags = overlay, "-vet=off", f"-run=^({names})$", f"-skip=^({skipped})$"
        yield from failure("Go", ROOT, "go", "test", *flags, *{f"./{file.parent}" for file in go})
    if typescript:
        home = COPY / CLIENT / "typescript"
        files = [
            stem
            for stem in re.findall(r"'\./(\w+)\.js'", texts[TYPESCRIPT / "index.ts"])
            if TYPESCRIPT / f"{stem}.ts" in chosen
        ]
        (home / "dist/tests/index.js").write_text("".join(f"import './{stem}.js'\n" for stem in files))
        command = "node", "--test", f"--test-name-pattern=^(?!({skipped})$)", "dist/tests/index.js"
        yield from failure("TypeScript", home, *command, **environment)
    if python:
        home = COPY / CLIENT / "python"
        copy_client(old, PYTHON, CLIENT / "python")
        if DRIVER / "main.go" in needed:
            run("go", "build", "-C", ROOT / DRIVER, overlay, "-o", COPY / "bin/clients/driver")
        if PYTHON / "test_go_orms.py" in python:
            run("go", "build", "-C", ROOT / DRIVER / "orms", overlay, "-o", COPY / "bin/clients/orms")
        run(
            sys.executable,
            "-m",
            "pip",
            "install",
            "-q",
            "--root-user-action=ignore",
            "--no-deps",
            "--no-build-isolation",
            home,
        )
        wanted = " or ".join(name or file.name for file, names in python.items() for name in names)
        unwanted = "".join(f" and not {name}" for name in left_out if name.isidentifier())
        options = "--quiet", "--show-capture=no", "-pno:cacheprovider", "-k", f"({wanted}){unwanted}"
        yield from failure(
            "Python", home, sys.executable, "-m", "pytest", *options, *(COPY / file for file in python), **environment
        )
