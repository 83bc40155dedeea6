"""Lints and tests what has changed since the upstream branch. make check runs it.

    check.py                 run the checks; BASE names another commit to compare with
    check.py --list [FILE…]  only print them, for the changed files or for those named
    check.py --faults        fail unless each planted fault selects the test that finds it

The selection is a quick first answer. A change can break a package that it does not select, and make test finds that.
"""

import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).resolve().parents[1]
WALK = "cmd/leat"  # its tests follow a message through the real binary, and through a crash
REPOCHECK = "cmd/leat/internal/repocheck"  # layering, links and generated pages
SYSTEM = "cmd/leat/internal/system"  # takes minutes, so only its changed tests run
CLIENTS = {"api/client/python/": "python", "api/client/typescript/": "typescript", "api/client/": "go"}
SQL_NAME = re.compile(r"\bleat(?:_core)?\.\w+")
SQL_DEFINITION = re.compile(
    rf"^(?:create|alter) (?:or replace |unlogged )?(?:function|procedure|view|table|type) ({SQL_NAME.pattern})", re.M
)


def git(*arguments: str) -> list[str]:
    done = subprocess.run(["git", *arguments], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True)
    return done.stdout.splitlines()


@cache
def read(file: str) -> str:
    path = ROOT / file
    return path.read_text() if path.is_file() else ""  # a change may be a deletion


def folder(file: str) -> str:
    return str(PurePosixPath(file).parent)


@cache
def sources(suffix: str) -> list[str]:
    """Returns the files of the main Go module that end in the suffix."""
    others = [":!.ci", ":!*/testdata/*", *(f":!{folder(module)}" for module in git("ls-files", "*/go.mod"))]
    files = git("ls-files", "--cached", "--others", "--exclude-standard", f"*{suffix}", *others)
    return [file for file in files if read(file)]


@cache
def packages(suffix: str = ".go") -> set[str]:
    return {folder(file) for file in sources(suffix)}


def package_of(file: str) -> str | None:
    """Returns the nearest package above a file, which may be embedded or test data.

    >>> package_of("api/server/testdata/tour.txt"), package_of("docs/README.md")
    ('api/server', None)
    """
    return next((str(above) for above in PurePosixPath(file).parents if str(above) in packages()), None)


def tested_in(package: str) -> set[str]:
    """Returns the packages whose tests run a package: itself and the owner of an internal one, or else its importers.

    A client library has further tests in the nearest internal/integration.

    >>> sorted(tested_in("api/client")), tested_in("api/client/pgtx")
    (['api/client', 'api/client/internal/integration'], {'api/client/internal/integration'})
    >>> sorted(tested_in("commands/internal/deliver"))
    ['commands', 'commands/internal/deliver']
    >>> "eventstore" in tested_in("eventstore/domain")
    True
    """
    integration = {f"{home}/internal/integration" for home in (package, folder(package))}
    if tested := {package, package.split("/internal/")[0], *integration} & packages("_test.go"):
        return tested
    path = f'"{read("go.mod").split()[1]}/{package}"'
    importers = {folder(file) for file in sources(".go") if path in read(file)} - {package}
    return {found for importer in importers for found in tested_in(importer)}


def definitions(file: str) -> dict[str, set[str]]:
    """Returns the functions, views and tables that an SQL file defines, each with the names that it uses."""
    parts = SQL_DEFINITION.split(read(file))
    return {name: set(SQL_NAME.findall(body)) for name, body in zip(parts[1::2], parts[2::2], strict=True)}


def running_sql(file: str) -> set[str]:
    """Returns the packages whose source calls what an SQL file defines, directly or through other functions.

    >>> "commands/internal/deliver" in running_sql("projections/deliver/pick_fifo.sql")
    True
    >>> "commands/internal/deliver" in running_sql("replication/points.sql")
    False
    """
    functions = [item for sql in sources(".sql") if folder(sql) != "migrations" for item in definitions(sql).items()]
    affected = set(definitions(file))
    while callers := {name for name, used in functions if used & affected} - affected:
        affected |= callers
    code = (go for go in sources(".go") if not go.endswith("_test.go"))
    return {folder(go) for go in code if affected.intersection(SQL_NAME.findall(read(go)))}


@dataclass
class Selection:
    """The checks that a change needs."""

    packages: set[str] = field(default_factory=lambda: {WALK, REPOCHECK})  # all their tests of make test
    tests: dict[str, set[str]] = field(default_factory=dict)  # by package: tests of any tier whose file has changed
    linted: set[str] = field(default_factory=set)
    clients: set[str] = field(default_factory=set)
    pages: set[str] = field(default_factory=set)
    shops: bool = False  # the example applications
    others: set[str] = field(default_factory=set)  # commands

    def add(self, file: str) -> None:
        client = next((name for prefix, name in CLIENTS.items() if file.startswith(prefix)), None)
        if file == "README.md" or file.startswith("docs/") and file.endswith(".md"):
            self.pages |= {file} if read(file) else set()
        elif re.fullmatch(r"\w+/README\.md", file):
            return  # REPOCHECK checks its links
        elif file.startswith(("docs/examples/", ".ci/shops", ".ci/examples/shop")):
            self.shops = True
        elif file in ("go.mod", "go.sum"):
            self.packages |= packages("_test.go") - {SYSTEM}
        elif file == ".golangci.yml" or file.startswith(".ci/typecheck/"):
            self.others.add("make -s lint")
        elif file.startswith("api/console/") and not file.endswith(".go"):
            self.others.add(".ci/console check")
        elif client in ("python", "typescript"):
            self.clients.add(client)
        elif package := package_of(file):
            self.add_to_package(file, package)
            self.clients |= {client} if client and not file.endswith("_test.go") else set()
        if file.endswith(".py") and client != "python":
            self.others.add(".ci/clients lint")
        if file == "api/client/typescript/src/duration.ts":  # the console's build includes it
            self.others.add(".ci/console check")

    def add_to_package(self, file: str, package: str) -> None:
        if file.endswith(".go"):
            self.linted.add(package)
        if file.endswith("_test.go") and (tests := re.findall(r"^func ((?:Test|Fuzz)\w+)\([tf] ", read(file), re.M)):
            self.tests.setdefault(package, set()).update(tests)
            return
        affected = {package} | (running_sql(file) if file.endswith(".sql") else set())
        if file.startswith(("commands/recall", "commands/republish")):  # their model test also checks reconciliations
            affected.add("queries")
        self.packages |= {tested for one in affected for tested in tested_in(one)} - {SYSTEM}

    def commands(self) -> list[str]:
        """Returns shell commands that may run side by side."""
        commands = [f"make -s test PREBUILT=1 PKG={paths(self.packages)}"]
        for package, tests in sorted(self.tests.items()):
            left = sorted(t for t in tests if package not in self.packages or t.endswith(("_Long", "_System", "_Cost")))
            if left:
                commands.append(f"make -s test PREBUILT=1 PKG=./{package} ONLY='{'|'.join(left)}'")
        if self.linted:
            commands.append(f"make -s lint PKG={paths(self.linted)}")
        # These build the TypeScript client in place, so they run one after the other.
        in_turn = [f".ci/clients {' '.join(sorted(self.clients))}"] if self.clients else []
        in_turn += [f".ci/smoke {shlex.join(sorted(self.pages))}"] if self.pages else []
        in_turn += [".ci/shops"] if self.shops else []
        return commands + ([" && ".join(in_turn)] if in_turn else []) + sorted(self.others)


def paths(names: set[str]) -> str:
    return shlex.quote(" ".join(f"./{name}" for name in sorted(names)))


def select(files: Iterable[str]) -> Selection:
    """
    >>> select(["api/client/typescript/src/inbox.ts", "docs/guides/tour.md"]).commands()[1:]
    ['.ci/clients typescript && .ci/smoke docs/guides/tour.md']
    >>> select(["api/client/typescript/src/duration.ts"]).commands()[1:]
    ['.ci/clients typescript', '.ci/console check']
    >>> select(["docs/examples/gorm/web.go"]).commands()[1:]
    ['.ci/shops']
    >>> changed_test = select(["eventstore/seal_test.go"])
    >>> "TestSeal" in changed_test.tests["eventstore"], "eventstore" in changed_test.packages
    (True, False)
    """
    selection = Selection()
    for file in files:
        selection.add(file)
    return selection


def changed_files() -> list[str]:
    """Compares with BASE, or the upstream branch, or else main. Uncommitted and new files count."""
    upstream = git("for-each-ref", "--format=%(upstream)", *git("rev-parse", "--symbolic-full-name", "HEAD"))
    main = git("for-each-ref", "--format=%(refname)", "refs/heads/main")
    other = next(filter(None, [os.environ.get("BASE"), *upstream, *main, "HEAD"]))
    base = git("merge-base", "HEAD", other)[0]
    return git("diff", "--name-only", "--no-renames", base) + git("ls-files", "--others", "--exclude-standard")


def passes(command: str) -> bool:
    """Runs a command, and prints its output in one piece."""
    began = time.monotonic()
    done = subprocess.run(command, shell=True, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    verdict = "FAILED" if done.returncode else "passed"
    print(f"== {command}\n{done.stdout.decode(errors='replace')}== {verdict} in {time.monotonic() - began:.0f}s", flush=True)
    return not done.returncode


def unselected_faults() -> list[str]:
    """Returns the planted faults whose change does not select the package of the test that finds them."""
    return [
        patch
        for patch in git("ls-files", "*/testdata/faults/*.patch", ":!.ci")
        if package_of(patch) not in select(re.findall(r"^\+\+\+ b/(.*)", read(patch), re.M)).packages | {SYSTEM}
    ]


def main(arguments: list[str]) -> str | None:
    """Returns why the check has failed, if it has."""
    match arguments:
        case []:
            commands = select(changed_files()).commands()
            with ThreadPoolExecutor(2) as threads:
                failed = [c for c, passed in zip(commands, threads.map(passes, commands), strict=True) if not passed]
            return "\n".join(f"failed: {command}" for command in failed) or None
        case ["--list", *files]:
            print(*select(files or changed_files()).commands(), sep="\n")
            return None
        case ["--faults"]:
            return "\n".join(f"make check would miss {patch}" for patch in unselected_faults()) or None
    return __doc__


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
