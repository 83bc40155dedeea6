"""Checks that the commands of the manual and of --help mean the same in bash and in zsh, the shell of a Mac. .ci/smoke calls it.

Each page is typed into an interactive shell, because only there does zsh take no # for a comment, and does ! expand. No program
runs: the PATH is empty, and the shell records each call with its arguments and input.
"""

import doctest
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import programs
from pages import ROOT

SHELLS = {"bash": ["--norc", "--noediting"], "zsh": ["--no-rcs", "--no-zle"]}
BLOCK = re.compile(r"^```sh\b[^\n]*\n(.*?)^```$", re.M | re.S)
# The files that patterns in the manual match, and the folders that it writes to. Where a pattern matches nothing, zsh runs nothing.
FILES = "bin/release/leat-1-linux-amd64.tar.gz", "leat-1.whl", "leat-client-1.tgz", "_try/leat-client-1.tgz", "data/lock"
# An absolute path as a program or as the target of a redirection would reach this machine.
ESCAPE = re.compile(r"(?:^|[|;&(>]) *[/~](?!dev/null)\S*", re.M)
# Process IDs differ from run to run, so kill and wait record nothing.
PRELUDE = r"""
record() {
  local call line
  call=$(printf '[%s] ' "$@")
  if { [ -p /dev/stdin ] || [ -f /dev/stdin ]; } && ! [ /dev/stdin -ef "$HOME/typed" ]; then
    while IFS= read -r line; do call="$call <$line>"; done
  fi
  printf '%s\n' "$call" >>"$HOME/calls"
  printf 'value\n'
}
command_not_found_handle() { record "$@"; }
command_not_found_handler() { record "$@"; }
kill() { :; }
wait() { :; }
"""


def calls(shell: str, commands: str) -> set[str]:
    """Returns what a shell calls if somebody pastes these commands into it."""
    with tempfile.TemporaryDirectory(prefix="leat-shell-") as name:
        home = Path(name)
        work = home / "work"
        for file in FILES:
            (work / file).parent.mkdir(parents=True, exist_ok=True)
            (work / file).touch()
        (home / "calls").touch()
        # As a bare name, a program with a path is not found either.
        pasted = re.sub(r"(?<![\w/.-])(?:bin|\.\.|\.ci)/(?=[\w-]+(?: |$))", "", commands, flags=re.M)
        (home / "typed").write_text(f"{PRELUDE}{pasted}\nbuiltin wait\n")
        environment = {"PATH": f"{home}/nothing", "HOME": name, "HISTFILE": "", "LC_ALL": "C.UTF-8"}
        with (home / "typed").open() as typed:
            command = [shutil.which(shell) or shell, *SHELLS[shell], "-i", "-s"]
            subprocess.run(command, stdin=typed, capture_output=True, cwd=work, env=environment, timeout=120, start_new_session=True, check=False)
        recorded = (home / "calls").read_text().replace(name, "~")
    return set(re.sub(r"/(?:dev|proc/self)/fd/\d+", "<(…)", recorded).splitlines())


def differences(commands: str) -> list[str]:
    """Returns the calls that only one of the shells makes.

    >>> differences("make test # all")
    ['only in bash: [make] [test] ', 'only in zsh: [make] [test] [#] [all] ']
    >>> differences("curl host/log?limit=1")
    ['only in bash: [curl] [host/log?limit=1] ']
    >>> differences("FLAGS='-a -b'; bin/leat $FLAGS")
    ['only in bash: [leat] [-a] [-b] ', 'only in zsh: [leat] [-a -b] ']
    >>> differences(r"echo 'a\\tb' | leat publish")[0]
    'only in bash: [leat] [publish]  <a\\\\tb>'
    >>> differences("curl 'host/log?limit=1' | grep '#'")
    []
    """
    if escape := ESCAPE.search(commands):
        return [f"cannot be tried without changing this machine: {escape[0]}"]
    bash, zsh = (calls(shell, commands) for shell in SHELLS)
    return [f"only in bash: {call}" for call in sorted(bash - zsh)] + [f"only in zsh: {call}" for call in sorted(zsh - bash)]


def pages() -> Iterator[tuple[str, str]]:
    for name in subprocess.check_output(["git", "ls-files", "*.md"], cwd=ROOT, text=True).splitlines():
        if blocks := BLOCK.findall((ROOT / name).read_text()):
            yield name, "".join(blocks)


def help_examples(*words: str) -> Iterator[str]:
    """Yields the examples in the help of a command and of all commands below it."""
    program = ROOT / os.environ.get("BINARY", "bin/leat")
    text = subprocess.check_output([program, *words, "--help"], text=True)
    description, _, rest = text.partition("\nUsage:\n")
    yield from re.findall(r"^  +(leat .*\n)", description, re.M)
    yield from re.findall(r"^Examples:\n((?:  .*\n)+)", rest, re.M)
    for below in re.findall(r"^  ([a-z][a-z-]+) +[A-Z]", rest, re.M):
        yield from help_examples(*words, below)


def main() -> None:
    if not shutil.which("zsh"):
        programs.unchecked("the manual's commands in zsh, because there is none: make tools installs it")
        return
    if doctest.testmod().failed:
        sys.exit(1)
    sources = dict(pages()) | {"leat --help": "".join(help_examples())}
    with ThreadPoolExecutor(2) as threads:
        results = zip(sources, threads.map(differences, sources.values()), strict=True)
        failures = [f"smoke: {name}: {line}" for name, lines in results for line in lines]
    if failures:
        sys.exit("\n".join(failures))
    print(f"smoke: {len(sources)} pages mean the same in bash and zsh")


main()
