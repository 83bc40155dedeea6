import asyncio

from sqlalchemy import make_url, text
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


def connect(url: str) -> AsyncEngine:
    return create_async_engine(make_url(url).set(drivername="postgresql+asyncpg"), pool_size=10, pool_pre_ping=True)


async def create_tables() -> None:
    async with Session.begin() as session:
        # The client's tables get a schema of their own. Beside the models, Alembic would drop them.
        await session.execute(text("create schema if not exists messaging"))
        await (await session.connection()).run_sync(Base.metadata.create_all)


Session = async_sessionmaker(connect(DATABASE_URL))

if __name__ == "__main__":
    asyncio.run(create_tables())
