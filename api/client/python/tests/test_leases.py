"""A consumer against a fake broker that is slow to respond."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as Server

import leat
from leat._payload import dumps


def test_leases_are_extended_while_an_ack_waits() -> None:
    async def main() -> None:
        extended: asyncio.Future[list[str]] = asyncio.get_running_loop().create_future()

        async def serve(request: web.Request) -> web.WebSocketResponse:
            socket = web.WebSocketResponse()
            await socket.prepare(request)
            await socket.send_json({"type": "consuming", "mode": "standard", "lease": "1s", "log": "00000000000000a1"})
            until = (datetime.now(UTC) + timedelta(hours=1)).isoformat()
            deliveries = [
                {"receipt": f"9:{id}", "messageId": id, "routingKey": "", "payload": id, "leaseUntil": until}
                for id in (1, 2)
            ]
            await socket.send_json({"type": "deliveries", "deliveries": deliveries}, dumps=dumps)
            while (await socket.receive_json())["type"] != "ack":
                pass
            while (frame := await socket.receive_json())["type"] != "extend":
                pass
            extended.set_result(frame["receipts"])
            await socket.close(code=4500)
            return socket

        async def handle(message: leat.Message) -> None:
            if message.id == 2:
                await extended

        app = web.Application()
        app.router.add_get("/v1/queues/q/consume", serve)
        async with Server(app) as server, leat.AsyncClient(str(server.make_url(""))) as client, asyncio.timeout(60):
            with pytest.raises(leat.Error, match="4500"):
                await client.consume("q", handle, concurrency=2)
        assert extended.result() == ["9:2"]

    asyncio.run(main())
