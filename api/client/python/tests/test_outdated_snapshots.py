"""The recipe of UPGRADING.md for the snapshots that an erasure of an earlier release has left."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from conftest import LEAT, Broker

import leat

PAGE = Path(__file__).parents[4] / "UPGRADING.md"


def follow_the_recipe(broker: Broker, folder: Path, events: str, snapshots: str) -> None:
    section = PAGE.read_text().split("## Snapshots of erased events")[1]
    program, commands, *_ = re.findall(r"```\w+ not-run\n(.*?)```", section, re.DOTALL)
    (folder / "outdated.py").write_text(program.replace("http://127.0.0.1:8080", broker.url))
    commands = commands.replace("wallet-snapshots", snapshots).replace("wallets", events)
    path = os.pathsep.join([str(LEAT.parent), str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = os.environ | {"PATH": path, "LEAT_URL": broker.url}
    subprocess.run(["bash", "-eo", "pipefail", "-c", commands], cwd=folder, env=environment, check=True)


def test_the_recipe_erases_only_outdated_snapshots(broker: Broker, name: str, tmp_path: Path) -> None:
    snapshots, keys = name + ".snapshots", ("partly", "whole", "intact")
    with leat.Client(broker.url) as client:
        for stream in name, snapshots:
            client.declare(stream, kind="stream", policy={"versioned": True})
        stored = [client.append(name, key, 1, 2, expected_version=0) for key in keys]
        left = {key: leat.Snapshot(2, 3, client.load(name, key).basis) for key in keys}
        client.call("POST", "/v1/erase", {"messageIds": [event["messageId"] for event in (stored[0][0], *stored[1])]})
        for key, snapshot in left.items():
            client.publish(snapshots, snapshot, key=key)
        for _ in range(2):  # the second time, nothing is left to erase
            follow_the_recipe(broker, tmp_path, name, snapshots)
            assert [len(client.load(snapshots, key).messages) for key in keys] == [0, 0, 1]
