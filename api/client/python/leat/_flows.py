"""Reading a flow, and waiting for it."""

from __future__ import annotations

import time

from leat._errors import Error
from leat._transport import Transport
from leat.types import Flow

POLL = 20.0
"""bounds one request, to stay below the timeouts of proxies"""


async def page_of(client: Transport, id: int, scope: str, **more: str) -> Flow:
    page: Flow = await client.call("GET", "/v1/messages/{id}/flow", id=id, scope=scope, limit=1000, **more)
    return page


async def complete(client: Transport, flow: Flow, scope: str) -> Flow:
    """Adds the other pages to the first one."""
    page = flow
    while cursor := page.pop("nextCursor", None):
        page = await page_of(client, flow["messageId"], scope, cursor=cursor)
        flow["messages"] += page["messages"]
        flow["truncated"] |= page["truncated"]
    flow["messages"].sort(key=lambda m: m["messageId"])  # pages come closest relatives first, not in id order
    return flow


async def await_flow(client: Transport, id: int, timeout: float, ignore_points: bool) -> Flow:
    more = {"ignorePoints": "true"} if ignore_points else {}
    deadline = time.monotonic() + timeout
    while True:
        wait = min(max(deadline - time.monotonic(), 0.001), POLL)
        flow = await page_of(client, id, "descendants", wait=f"{round(1000 * wait)}ms", **more)
        if flow["outcome"] == "finished":
            return await complete(client, flow, "descendants")
        if flow["outcome"] == "failed":
            names_a_failure = any(step["status"] == "failed" for step in flow.get("unfinished", []))
            verdict = "has failed" if names_a_failure else "is not known to be finished"
            raise Error("flow_failed", f"The flow of message {id} {verdict}. {flow['summary']}")
        if time.monotonic() >= deadline:
            raise Error("timeout", f"The flow of message {id} did not finish in {timeout:g} s. {flow['summary']}")
