"""Builds the Go, Python and TypeScript programs of the manual, with the clients of this checkout."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from pages import ROOT, Failure

TYPESCRIPT = ROOT / "api/client/typescript"
# These Python programs are only run. All others are also linted and type-checked.
ONLY_RUN = {"enrol.py", "orm.py", "reject.py", "shop.py", "test_shop.py", "tickets.py", "upcast.py"}


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failure(f"{' '.join(map(str, command))}:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def unchecked(what: str) -> None:
    print(f"NOT CHECKED: {what}", flush=True)
    run(ROOT / ".ci/unchecked", what)


def build(programs: dict[str, str], work: Path) -> dict[str, str]:
    """Saves the programs in work. Returns what to run in place of each command that a page gives for one.

    A command is missing if this machine cannot run it.
    """
    (work / "_try").mkdir(exist_ok=True)
    for name, text in programs.items():
        (work / name).write_text(text)
    commands: dict[str, str] = {}
    for suffix, language in (".go", go), (".mts", typescript), (".py", python):
        if names := [name for name in programs if name.endswith(suffix)]:
            commands |= language(names, work)
    return commands


def go(names: list[str], work: Path) -> dict[str, str]:
    # Inside the module, the programs need no go.mod of their own. The underscore hides them from ./...
    with tempfile.TemporaryDirectory(prefix="_smoke", dir=ROOT / "bin") as folder:
        packages = [Path(folder, Path(name).stem) for name in names]
        for name, package in zip(names, packages, strict=True):
            package.mkdir()
            shutil.copy(work / name, package)
        flags = "GOFLAGS=" + run(ROOT / ".ci/goflags")  # as in the Makefile, to share its build cache
        tests = [package for package in packages if package.name.endswith("_test")]
        for command, chosen in (["build"], [p for p in packages if p not in tests]), (["test", "-c", "-vet=off"], tests):
            if chosen:
                run("env", flags, "go", *command, "-ldflags=-s -w", "-o", f"{work}/_try/", *chosen)
    commands = {f"go run {name}": name.removesuffix(".go") for name in names}
    return commands | {f"go test -v _try/{test.name}.go": f"(cd _try && ./{test.name}.test -test.v)" for test in tests}


def typescript(names: list[str], work: Path) -> dict[str, str]:
    if not shutil.which("npm"):
        unchecked("the TypeScript examples, because there is no Node.js")
        return {}
    built = TYPESCRIPT / "dist/index.js"
    if not built.exists() or any(path.stat().st_mtime > built.stat().st_mtime for path in TYPESCRIPT.glob("src/*.ts")):
        run(ROOT / ".ci/typescript")
    modules = work / "_try/node_modules"
    modules.mkdir()
    (modules / "leat-client").symlink_to(TYPESCRIPT)
    for package in "@types", "pg":
        (modules / package).symlink_to(TYPESCRIPT / "node_modules" / package)
    options = ["--noEmit", "--types", "node", "--erasableSyntaxOnly", "--verbatimModuleSyntax", "--skipLibCheck", "--module", "nodenext"]
    run(TYPESCRIPT / "node_modules/.bin/tsc", *options, *(work / name for name in names), cwd=work / "_try")
    return {f"node {name}": f"node {name}" for name in names}


def check_python(interpreter: str, files: list[Path]) -> None:
    if not files:
        return
    run(interpreter, "-m", "ruff", "check", "--config", ".ci/ruff.toml", *files)
    # In the client's folder, mypy finds the package leat, and reuses its cache of it.
    run(interpreter, "-m", "mypy", "--config-file", ROOT / ".ci/examples/mypy.ini", *files, cwd=ROOT / "api/client/python")


def python(names: list[str], work: Path) -> dict[str, str]:
    try:
        interpreter = run(ROOT / ".ci/python")
    except Failure:
        unchecked("the Python examples, because their packages could not be installed")
        return {}
    check_python(interpreter, [work / name for name in names if Path(name).name not in ONLY_RUN])
    (work / "_try/leat").symlink_to(ROOT / "api/client/python/leat")
    commands = {}
    for name in names:
        if Path(name).name.startswith("test_"):  # the client is not installed, so pytest has to be told of its plugin
            commands[f"pytest {name}"] = f"PYTHONPATH=_try {interpreter} -B -m pytest -p leat.pytest_plugin {name}"
        elif Path(name).name.startswith("http_"):  # -I -S leaves only the standard library
            commands[f"python3 {name}"] = f"{interpreter} -I -S -Bu {name}"
        elif "import pika" not in (work / name).read_text():
            commands[f"python {name}"] = f"{interpreter} -Bu {name}"
        elif os.path.isdir("/usr/lib/python3/dist-packages/pika"):  # .ci/amqp installs Debian's package
            commands[f"python {name}"] = f"/usr/bin/python3 -Bu {name}"
        else:
            unchecked(f"{name}, because there is no pika")
    return commands
