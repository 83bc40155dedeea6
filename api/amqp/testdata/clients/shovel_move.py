"""Moves from RabbitMQ to Leat with the commands of docs/guides/rabbitmq.md. make shovel runs it."""

import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pika

ROOT = Path(__file__).resolve().parents[4]
OLD, NEW = sys.argv[1], os.environ["AMQP_URL"].partition("@")[2]
ARGUMENTS = {"x-queue-type": "quorum", "x-dead-letter-exchange": "failed", "x-message-ttl": 3_600_000}
COUNT = 500

PREPARE = """
put() { curl -fsS -X PUT --json "$2" "$RABBIT/api/$1"; }
put vhosts/shop '{}'
put users/app '{"password": "secret", "tags": ""}'
put permissions/shop/app '{"configure": "^(orders|sales)$", "write": ".*", "read": ".*"}'
"""


def shell(script: str) -> str:
    environment = {**os.environ, "PATH": f"{ROOT / 'bin'}:{os.environ['PATH']}"}
    environment["RABBIT"] = os.environ["RABBITMQ_HTTP"].replace("//", "//guest:guest@")
    with tempfile.TemporaryDirectory() as folder:
        return subprocess.check_output(["bash", "-ec", script], cwd=folder, env=environment, text=True)


def properties(n: int) -> pika.BasicProperties:
    return pika.BasicProperties(message_id=str(n), delivery_mode=2, content_type="text/plain", headers={"n": n})


def application(url: str, numbers: range) -> None:
    """Declares its topology, and publishes."""
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("sales", "topic", durable=True)
        channel.queue_declare("orders", durable=True, arguments=ARGUMENTS)
        channel.queue_bind("orders", "sales", "order.*")
        for n in numbers:
            channel.basic_publish("sales", "order.new", str(n).encode(), properties(n))


def await_depth(url: str, depth: int) -> None:
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel, deadline = connection.channel(), time.monotonic() + 120
        while (now := channel.queue_declare("orders", passive=True).method.message_count) != depth:
            assert time.monotonic() < deadline, f"{now} messages instead of {depth}"
            time.sleep(0.2)


def main() -> None:
    shell(PREPARE)
    application(OLD + "/shop", range(COUNT))
    section = (ROOT / "docs/guides/rabbitmq.md").read_text().partition("## Migrating from RabbitMQ")[2]
    steps = "".join(re.findall(r"```sh not-run\n(.*?)```", section, re.DOTALL)).replace("leat.example:5672", NEW)
    url = f"amqp://app:{shell(steps + 'echo $TOKEN').split()[-1]}@{NEW}/shop"
    await_depth(url, COUNT)
    await_depth(OLD + "/shop", 0)
    application(url, range(COUNT, COUNT + 1))
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        messages = connection.channel().consume("orders", auto_ack=True, inactivity_timeout=60)
        for n, (_, got, body) in zip(range(COUNT + 1), messages, strict=False):
            assert (body, got.message_id, got.content_type, got.headers["n"]) == (b"%d" % n, str(n), "text/plain", n)
    print(f"{COUNT} messages have moved in order")


main()
