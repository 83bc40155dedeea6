"""Runs the examples of the manual as a reader does. .ci/smoke calls it."""

import contextlib
import os
import re
import shlex
import shutil
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pages
import programs
from pages import Failure, Page
from terminal import Broker, Terminal

MAKE = re.compile(r"^make (run|build|test\S*|torture)\b.*\n", re.M)
PROGRAM = re.compile(r"(?:go run|go test -v|python3?|pytest|node) _try/[\w-]+\.\w+")


def follow(page: Page, broker: Broker, commands: Callable[[], dict[str, str]]) -> None:
    began = time.monotonic()
    with contextlib.closing(Terminal(broker)) as terminal:
        for step in page.steps:
            if "prometheus" in step.options and not shutil.which("prometheus", path=broker.env["PATH"]):
                programs.unchecked(f"{page.name}:{step.line}, because there is no Prometheus")
                continue
            script = broker.local(step.script)
            if unknown := [command for command in PROGRAM.findall(script) if command.split()[-1] not in page.programs]:
                raise Failure(f"{page.name}:{step.line}: the page has no program for {unknown[0]}")
            if any(command not in commands() for command in PROGRAM.findall(script)):
                continue  # programs.build has already reported the failure
            try:
                # Of a page's make commands, only "make run" is needed: it starts the broker, as a
                # reader would in another terminal. The others are skipped, because the program is
                # already built and CI has run the tests.
                for make in MAKE.finditer(script):
                    if make[1] == "run":
                        broker.start(*shlex.split(make[0], comments=True)[2:])
                terminal.run(step, PROGRAM.sub(lambda command: commands()[command[0]], MAKE.sub("", script)))
            except Failure as failure:
                raise Failure(f"{page.name}:{step.line}: {failure}\n{step.script}--- printed:\n{terminal.printed()}") from None
            if os.environ.get("VERBOSE"):
                print(f"--- {page.name}:{step.line}\n{step.script}--- printed:\n{terminal.printed()}", flush=True)
        if terminal.ask("jobs -rp | wc -l"):
            raise Failure(f"{page.name} leaves a background job running")
    print(f"smoke: {page.name} ({time.monotonic() - began:.1f}s)", flush=True)


def session(manual: list[Page]) -> bool:
    """Follows pages in order on one broker, and reports whether all of them work."""
    with contextlib.ExitStack() as stack:
        broker = Broker(stack)
        sources = {name: broker.local(text) for page in manual for name, text in page.programs.items()}
        commands = stack.enter_context(ThreadPoolExecutor(1)).submit(programs.build, sources, broker.work)
        works = True
        for page in manual:
            try:
                broker.start()
                follow(page, broker, commands.result)
                if page is manual[-1]:
                    broker.check_end()
            except Failure as failure:
                works = False
                log = "\n".join(broker.log.read_text().splitlines()[-5:])
                print(f"smoke: FAILED: {failure}\n--- the broker's log:\n{log}", file=sys.stderr, flush=True)
    return works


def main() -> None:
    # A background job ignores SIGINT. The examples would inherit that, and never end at their Ctrl-C.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        manual = [page for name in sys.argv[1:] or pages.in_reading_order() if (page := pages.read(name)).steps]
    except Failure as failure:
        sys.exit(f"smoke: {failure}")
    sessions = [[page for page in manual if not page.own_broker], *([page] for page in manual if page.own_broker)]
    with ThreadPoolExecutor(3) as threads:  # the example sessions mostly wait, so run several at once
        sys.exit(not all(list(threads.map(session, filter(None, sessions)))))


main()
