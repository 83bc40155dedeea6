import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict
from typing import Annotated

import leat
from fastapi import Body, FastAPI, HTTPException, Response
from fastapi.responses import JSONResponse

from shop.events import OrderPlaced
from shop.models import Customer, Session
from shop.settings import LEAT_TOKEN, LEAT_URL

CREDIT_LIMIT = 100_000
client = leat.AsyncClient(LEAT_URL, token=LEAT_TOKEN, name="shop")
log = logging.getLogger(__name__)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with client:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/customers/{name}/orders", status_code=201)
async def place_order(name: str, cents: Annotated[int, Body(embed=True, gt=0)]) -> Response:
    async def decide(history: leat.History) -> list[OrderPlaced]:
        spent = sum(event.payload.cents for event in history.messages)
        if spent + cents > CREDIT_LIMIT:
            raise HTTPException(409, "over the credit limit")
        return [OrderPlaced(order=f"{name}-{history.version + 1}", cents=cents)]

    try:
        [stored] = await client.update("orders", name, decide, decode=OrderPlaced, timeout="10s")
    except leat.Error as error:
        log.exception("place an order")
        detail = "the order may have been placed" if error.uncertain else "the order was not placed"
        raise HTTPException(503, detail) from error
    try:
        await client.wait_for_point("orders", "customers", stored["offset"], wait="20s", timeout="25s")
    except leat.Error:
        return Response(status_code=202)  # the order is placed, but the read model may not have it yet
    return JSONResponse(await customer(name), 201)


@app.get("/customers/{name}")
async def customer(name: str) -> dict[str, str | int]:
    async with Session() as session:
        if found := await session.get(Customer, name):
            return asdict(found)
    raise HTTPException(404)
