"""Reads the examples of the manual. "Examples" in docs/internals/developing.md describes how pages write them."""

import re
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(r"^```(?P<info>[^\n]*)\n(?P<text>.*?)^```$|^<!-- smoke: (?P<hidden>[^\n]*) -->$", re.M | re.S)
FILE_NAME = re.compile(r"(?:#|//) (_try/[\w-]+\.(?:go|py|mts|yml))\n")
NUMBER = r"-?\d(?:[\d.,:]|-\d|T\d)*(?:Z|\+\d\d:\d\d|[nµm]?s\b)?"  # also matches a receipt, a time or a duration
OPTION = re.compile(r"prometheus|until-output|exit=\d+")


class Failure(Exception):
    """An example does not work as its page says."""


@dataclass
class Step:
    """Shell commands, and the output that the page shows for them."""

    line: int
    script: str
    options: list[str] = field(default_factory=list)
    output: str = ""
    any_numbers: bool = False

    @property
    def status(self) -> int:
        return next((int(option.removeprefix("exit=")) for option in self.options if option.startswith("exit=")), 0)

    def missing(self, printed: str) -> str | None:
        """Returns the first line of the page's output that was not printed. Other lines may come between them.

        >>> step = Step(1, "", output="ann  42\\n…\\nbob … ok")
        >>> step.missing("name total\\nann 42\\nbob 7 ok")
        >>> step.missing("ann 421\\nbob 7 ok")
        'ann  42'
        >>> step.missing("bob 7 ok\\nann 42")
        'bob … ok'
        >>> Step(1, "", output="acked 57:12 in 3ms", any_numbers=True).missing("acked 9:4 in 1.2s")
        """
        lines = (" ".join(line.split()) for line in printed.splitlines())
        for shown in self.output.splitlines():
            if shown.strip() not in ("", "…") and not any(map(self._pattern(shown).fullmatch, lines)):
                return shown
        return None

    def _pattern(self, shown: str) -> re.Pattern[str]:
        def literal(text: str) -> str:
            return NUMBER.join(map(re.escape, re.split(NUMBER, text))) if self.any_numbers else re.escape(text)

        return re.compile(".*".join(literal(part.strip()) for part in " ".join(shown.split()).split("…")))


@dataclass
class Page:
    name: str
    steps: list[Step] = field(default_factory=list)
    programs: dict[str, str] = field(default_factory=dict)
    own_broker: bool = False


def read(name: str) -> Page:
    page, text = Page(name), (ROOT / name).read_text()
    last: Step | None = None  # the latest command block, to which the next output block belongs
    borrowed: dict[str, str] = {}
    for block in BLOCK.finditer(text):
        line = text.count("\n", 0, block.start()) + 1
        language, *options = (block["info"] or "").split() or [""]
        before, last = last, None
        if block["hidden"] == "own broker":
            page.own_broker = True
        elif (block["hidden"] or "").startswith("files of "):
            borrowed |= read(block["hidden"].removeprefix("files of ")).programs
        elif block["hidden"]:
            page.steps.append(Step(line, block["hidden"]))
        elif "not-run" in options:
            continue
        elif language == "sh":
            if not all(map(OPTION.fullmatch, options)):
                raise Failure(f"{name}:{line}: unknown option in {options}")
            last = Step(line, block["text"], options)
            if last.status and len(last.script.replace("\\\n", "").splitlines()) > 1:
                raise Failure(f"{name}:{line}: a block that has to fail holds only one command")
            page.steps.append(last)
        elif "output" in options:
            if not before:
                raise Failure(f"{name}:{line}: this output follows no commands that run")
            before.output, before.any_numbers = block["text"], "any-numbers" in options
        elif language in ("go", "python", "ts"):
            if not (file := FILE_NAME.match(block["text"])):
                raise Failure(f"{name}:{line}: a program begins with a comment that names its file, as in _try/a.py")
            page.programs[file[1]] = block["text"]
        elif language == "yaml" and (file := FILE_NAME.match(block["text"])):
            page.programs[file[1]] = block["text"]
    for program in page.programs:
        if not any(program in step.script for step in page.steps):
            raise Failure(f"{name}: no command runs {program}")
    page.programs |= borrowed
    return page


def quote(name: str, text: str, changes: dict[str, str] | None = None, *, whole_block: bool = False) -> str:
    """Returns the line of code that has a text in a page of docs, with the reader's names in place of the page's."""
    page = (ROOT / "docs" / name).read_text()
    blocks = [block["text"] or "" for block in BLOCK.finditer(page)]
    inline = re.findall(r"`([^`\n]+)`", BLOCK.sub("", page))
    pieces = blocks if whole_block else "".join(blocks).splitlines() + inline
    if len(found := {piece for piece in pieces if text in piece}) != 1:
        raise Failure(f"{name} has {len(found)} pieces of code with {text}")
    code = str(found.pop())
    for old, new in (changes or {}).items():
        if old not in code:
            raise Failure(f"{name}: the code with {text} lacks {old}")
        code = code.replace(old, new)
    return code


def in_reading_order() -> list[str]:
    """Returns the README, and then the pages as the index lists them."""
    listed = re.findall(r"^- \[.*?\]\(([^)#]+\.md)\)", (ROOT / "docs/README.md").read_text(), re.M)
    # Not deeper: the example applications install their dependencies there, and .ci/shops runs their commands.
    others = sorted(str(path.relative_to(ROOT)) for pattern in ("docs/*.md", "docs/*/*.md") for path in ROOT.glob(pattern))
    return list(dict.fromkeys(["README.md", *(f"docs/{name}" for name in listed), *others]))
