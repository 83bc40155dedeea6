"""A proxy that checks requests and frames against the OpenAPI document of the broker behind it."""

from __future__ import annotations

import asyncio
import json
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread
from typing import Any
from urllib.request import urlopen

from aiohttp import ClientSession, web
from aiohttp.test_utils import RawTestServer
from yarl import URL

EMPTY = re.compile(r'false|0|""|\[\]|\{\}|"0(\.0*)?s"')
EMPTY_IS_A_VALUE = {"enabled", "expectedVersion", "lineage", "minOffset", "offset", "paused", "payload", "snapshot"}
"""optional fields whose absence means something else than 0, false or an empty value"""
REFUSAL = {"status": 403, "code": "forbidden", "detail": "The recorder lets only reads pass."}


def is_unused(name: str, value: Any) -> bool:
    return value is None or (name not in EMPTY_IS_A_VALUE and bool(EMPTY.fullmatch(json.dumps(value))))


class Recorder:
    """Finds the fields that the broker does not know, and the optional ones that are sent without a value."""

    def __init__(self, broker: str, only_reads: bool) -> None:
        self.broker, self.only_reads, self.url = broker, only_reads, ""
        with urlopen(broker + "/openapi.json") as response:
            document = json.load(response)
        self.schemas: dict[str, Any] = document["components"]["schemas"]
        self.paths: list[tuple[str, Any]] = [
            (re.sub(r"{\w+}", "[^/]+", path), operations)
            for path, operations in sorted(document["paths"].items(), key=lambda item: item[0].count("{"))
        ]
        self.senders: set[str] = set()
        """the client names of all requests"""
        self.faults: dict[str, set[str]] = defaultdict(set)
        """by client name"""

    def check(self, sender: str, value: Any, schema: dict[str, Any]) -> None:
        schema = self.resolve(schema)
        if isinstance(value, list) and "items" in schema:
            for item in value:
                self.check(sender, item, schema["items"])
        elif isinstance(value, dict) and isinstance(schema.get("additionalProperties"), dict):
            for item in value.values():
                self.check(sender, item, schema["additionalProperties"])
        elif isinstance(value, dict) and ("properties" in schema or schema.get("additionalProperties") is False):
            for name, item in value.items():
                if name not in schema.get("properties", ()):
                    self.faults[sender].add(f"unknown: {name}")
                elif name not in schema.get("required", ()) and is_unused(name, item):
                    self.faults[sender].add(f"unused: {name}")
                else:
                    self.check(sender, item, schema["properties"][name])

    def resolve(self, schema: dict[str, Any]) -> Any:
        return self.schemas[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema

    def check_request(self, sender: str, request: web.BaseRequest, body: bytes) -> Any:
        """Returns the request's operation, if the broker has it."""
        method, path = request.method.lower(), request.rel_url.raw_path
        operation: dict[str, Any] = next(
            (item[method] for pattern, item in self.paths if method in item and re.fullmatch(pattern, path)), {}
        )
        if not operation:
            self.faults[sender].add(f"unknown: {method} {path}")
        parameters = [parameter for parameter in operation.get("parameters", ()) if parameter["in"] == "query"]
        schema = {
            "properties": {p["name"]: {} for p in parameters},
            "required": [p["name"] for p in parameters if p.get("required")],
        }
        self.check(
            sender, {name: {"false": False, "0": 0}.get(text, text) for name, text in request.query.items()}, schema
        )
        if body and request.content_type == "application/json" and operation:
            self.check(sender, json.loads(body), operation["requestBody"]["content"]["application/json"]["schema"])
        return operation

    async def serve(self, request: web.BaseRequest) -> web.StreamResponse:
        sender, body = request.headers.get("Leat-Client", ""), await request.read()
        self.senders.add(sender)
        operation, upgrades = self.check_request(sender, request, body), "Upgrade" in request.headers
        if self.only_reads and (request.method != "GET" or upgrades):
            return web.json_response(REFUSAL, status=403, content_type="application/problem+json")
        url = URL(self.broker + request.raw_path, encoded=True)
        async with ClientSession(auto_decompress=False) as session:
            if upgrades:
                return await self.relay_frames(sender, request, session, url, operation)
            async with session.request(request.method, url, headers=request.headers, data=body or None) as response:
                headers = {name: value for name, value in response.headers.items() if name != "Transfer-Encoding"}
                return web.Response(status=response.status, headers=headers, body=await response.read())

    async def relay_frames(
        self, sender: str, request: web.BaseRequest, session: ClientSession, url: URL, operation: Any
    ) -> web.WebSocketResponse:
        schemas = [self.resolve(frame) for frame in operation["x-frames"]]
        by_type = {name: schema for schema in schemas for name in schema["properties"]["type"]["enum"]}
        async with session.ws_connect(url) as broker:
            client = web.WebSocketResponse()
            await client.prepare(request)

            async def to_client() -> None:
                async for message in broker:
                    await client.send_str(message.data)
                await client.close(code=broker.close_code or 1000)

            relaying = asyncio.create_task(to_client())
            async for message in client:
                frame = message.json()
                self.check(sender, frame, by_type.get(frame["type"], {"properties": {}}))
                await broker.send_str(message.data)
            relaying.cancel()
            return client


@contextmanager
def recording(broker: str, only_reads: bool = False) -> Iterator[Recorder]:
    """With only_reads, it refuses all other requests after the check, so that any method can be called."""
    recorder, loop = Recorder(broker, only_reads), asyncio.new_event_loop()
    server = RawTestServer(recorder.serve)
    loop.run_until_complete(server.start_server())
    recorder.url = f"http://127.0.0.1:{server.port}"
    thread = Thread(target=loop.run_forever)
    thread.start()
    try:
        yield recorder
    finally:
        asyncio.run_coroutine_threadsafe(server.close(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
