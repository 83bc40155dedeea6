"""What clients that are generated from the OpenAPI document need, and oasdiff does not check."""

import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

OAPI_CODEGEN = "github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0"
OAPI_RUNTIME = "github.com/oapi-codegen/runtime@v1.10.1"


def operations(document: Any) -> dict[str, Any]:
    paths = document["paths"].items()
    return {f"{method.upper()} {path}": operation for path, item in paths for method, operation in item.items()}


def closed_responses(document: Any) -> Iterator[str]:
    """Yields the schemas of responses and WebSocket frames that would refuse the fields of a later release.

    >>> closed = {"additionalProperties": False}
    >>> put = {"requestBody": [{"$ref": "#/In"}, {"$ref": "#/Both"}], "responses": {"$ref": "#/Out"}}
    >>> schemas = {"In": closed, "Both": closed, "Out": {"items": {"$ref": "#/Both"}}, "AckedFrame": closed}
    >>> sorted(closed_responses({"paths": {"/a": {"put": put}}, "components": {"schemas": schemas}}))
    ['AckedFrame: a response must allow new fields', 'Both: a response must allow new fields']
    """
    unseen = dict(document["components"]["schemas"])
    unread = [(name, operation["responses"]) for name, operation in operations(document).items()]
    unread += [(name, unseen.pop(name)) for name in list(unseen) if name.endswith("Frame")]
    while unread:
        name, part = unread.pop()
        if isinstance(part, list):
            unread += [(name, item) for item in part]
        elif isinstance(part, dict):
            if part.get("additionalProperties") is False:
                yield f"{name}: a response must allow new fields"
            if (used := part.get("$ref", "").rpartition("/")[2]) in unseen:
                unread.append((used, unseen.pop(used)))
            unread += [(name, value) for value in part.values()]


def moved_parameters(old: Any, new: Any) -> Iterator[str]:
    """Yields the operations whose parameters do not begin with the old ones, which programs may pass by position.

    >>> def having(names): return {"paths": {"/a": {"get": {"parameters": [{"name": name} for name in names]}}}}
    >>> [len(list(moved_parameters(having("ab"), having(names)))) for names in ("ab", "abc", "acb", "ba")]
    [0, 0, 1, 1]
    """
    before, after = operations(old), operations(new)
    for name in before.keys() & after.keys():
        was, now = ([parameter["name"] for parameter in one[name].get("parameters", [])] for one in (before, after))
        if now[: len(was)] != was:
            added = [parameter for parameter in now if parameter not in was]
            yield f"{name}: parameters have moved; keep their order, and append {added} to the operation's addedLater"


def go_client_errors(document: bytes) -> list[str]:
    """Generates a Go client with oapi-codegen and compiles it. Returns the output of the step that fails, if any."""
    steps = [
        ["go", "run", OAPI_CODEGEN, "-generate=types,client", "-package=client", "-o=client.go", "openapi.json"],
        ["go", "mod", "init", "client"],
        ["go", "get", OAPI_RUNTIME],
        ["go", "build", "-mod=mod", "client.go"],
    ]
    with tempfile.TemporaryDirectory() as work:
        Path(work, "openapi.json").write_bytes(document)
        for step in steps:
            done = subprocess.run(step, cwd=work, capture_output=True, text=True, check=False)
            if done.returncode:
                return [f"{' '.join(step)}: {done.stderr.strip()}"]
    return []
