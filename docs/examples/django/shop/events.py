from typing import Any, Literal

from pydantic import BaseModel, PositiveInt, model_validator


class OrderPlaced(BaseModel):
    type: Literal["OrderPlaced.v2"] = "OrderPlaced.v2"
    order: str
    cents: PositiveInt

    @model_validator(mode="before")
    @classmethod
    def upcast(cls, event: Any) -> Any:
        """The stream keeps its old events, and version 1 had whole euros."""
        if event.get("type") == "OrderPlaced.v1":
            return {"order": event["order"], "cents": event["euros"] * 100}
        return event
