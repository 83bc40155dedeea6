"""The job of test_rebuild_keys.py."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import psycopg

import leat
from leat._adapter import settled, to_its_end


async def run(sync: bool, job: dict[str, Any], client: Any, say: Callable[..., None]) -> None:
    async def delete_rows(cursor: Any, key: str) -> None:
        say("delete", key=key)
        while "gate" in job and not os.path.exists(job["gate"]):
            time.sleep(0.02)
        await settled(cursor.execute("delete from applied where id in (select id from owners where key = %s)", [key]))

    async def apply(cursor: Any, message: leat.Message) -> None:
        if "unfixed" in message.headers:
            raise LookupError("no order 7")
        say("apply", place=[message.offset, message.version])
        await settled(cursor.execute("insert into applied values (%s)", [message.id]))

    async def apply_all(cursor: Any, batch: list[leat.Message]) -> None:
        say("batch", size=len(batch))
        for message in batch:
            await apply(cursor, message)

    def fitting(step: Any) -> Any:
        return partial(to_its_end, step) if sync else step

    rebuild, handle = (client.rebuild_keys_batches, apply_all) if job.get("batches") else (client.rebuild_keys, apply)
    connect = partial((psycopg.Connection if sync else psycopg.AsyncConnection).connect, job["database"])
    options = {"keys": job["keys"], "delete_rows": fitting(delete_rows), "max_batch": job.get("batch", 100)}
    options |= {"hold_keys_in": job["hold"], "inbox": leat.Inbox(job["inbox"])} if "hold" in job else {}
    result = await settled(rebuild(job["channel"], job["point"], fitting(handle), connect=connect, **options))
    say("rebuilt", result=[result.rebuilt, result.refused])
