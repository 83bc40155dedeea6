import logging

import leat
from django.conf import settings
from django.forms import model_to_dict
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404
from django.views.decorators.http import require_GET, require_POST
from pydantic import BaseModel, PositiveInt, ValidationError

from shop.events import OrderPlaced
from shop.models import Customer

CREDIT_LIMIT = 100_000
client = leat.Client(settings.LEAT_URL, token=settings.LEAT_TOKEN, name="shop")
log = logging.getLogger(__name__)


class NewOrder(BaseModel):
    cents: PositiveInt


@require_POST
def place_order(request: HttpRequest, name: str) -> HttpResponse:
    try:
        cents = NewOrder.model_validate_json(request.body).cents
    except ValidationError:
        return JsonResponse({"detail": "cents must be a positive integer"}, status=400)

    def decide(history: leat.History) -> list[OrderPlaced]:
        spent = sum(event.payload.cents for event in history.messages)
        order = OrderPlaced(order=f"{name}-{history.version + 1}", cents=cents)
        return [order] if spent + cents <= CREDIT_LIMIT else []

    try:
        stored = client.update("orders", name, decide, decode=OrderPlaced, timeout="10s")
    except leat.Error as error:
        log.exception("place an order")
        detail = "the order may have been placed" if error.uncertain else "the order was not placed"
        return JsonResponse({"detail": detail}, status=503)
    if not stored:
        return JsonResponse({"detail": "over the credit limit"}, status=409)
    try:
        client.wait_for_point("orders", "customers", stored[0]["offset"], wait="20s", timeout="25s")
    except leat.Error:
        return HttpResponse(status=202)  # the order is placed, but the read model may not have it yet
    return JsonResponse(model_to_dict(Customer.objects.get(name=name)), status=201)


@require_GET
def customer(request: HttpRequest, name: str) -> HttpResponse:
    return JsonResponse(model_to_dict(get_object_or_404(Customer, name=name)))
