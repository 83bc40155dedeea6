import asyncio
import socket
from typing import Any

from sqlalchemy import event, make_url, text
from sqlalchemy.ext.asyncio import AsyncEngine, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, mapped_column

from shop.settings import DATABASE_URL


class Base(MappedAsDataclass, DeclarativeBase):
    pass


class Invoice(Base):
    __tablename__ = "invoices"
    id: Mapped[int] = mapped_column(primary_key=True, init=False)
    order_id: Mapped[str]
    cents: Mapped[int]


class Customer(Base):
    """The read model. Only the projector writes it."""

    __tablename__ = "customers"
    name: Mapped[str] = mapped_column(primary_key=True)
    orders: Mapped[int] = mapped_column(default=0)
    cents: Mapped[int] = mapped_column(default=0)


TCP_OPTIONS = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 4, "TCP_USER_TIMEOUT": 30_000}


def limit_silence(connection: Any, _: object) -> None:
    """Makes a connection fail after about 30 s if the database's host vanishes. asyncpg has no settings for that."""
    end = connection.driver_connection._transport.get_extra_info("socket")
    if end.family == getattr(socket, "AF_UNIX", None):
        return
    end.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in TCP_OPTIONS.items():
        if hasattr(socket, name):
            end.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def connect(url: str) -> AsyncEngine:
    address = make_url(url).set(drivername="postgresql+asyncpg")
    engine = create_async_engine(address, pool_size=10, pool_pre_ping=True, connect_args={"timeout": 10})
    event.listen(engine.sync_engine, "connect", limit_silence)
    return engine


async def create_tables() -> None:
    async with Session.begin() as session:
        # The client's tables get a schema of their own. Beside the models, Alembic would drop them.
        await session.execute(text("create schema if not exists messaging"))
        await (await session.connection()).run_sync(Base.metadata.create_all)


Session = async_sessionmaker(connect(DATABASE_URL))

if __name__ == "__main__":
    asyncio.run(create_tables())
