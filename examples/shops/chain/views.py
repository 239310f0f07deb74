"""The page of head office, and that of a shop."""

from contextlib import suppress

from django import forms
from django.conf import settings
from django.core.cache import cache, caches
from django.http import HttpResponseBadRequest
from django.shortcuts import redirect, render
from django.urls import path
from django.views.decorators.http import require_POST
from kombu.exceptions import OperationalError
from redis import ResponseError

from . import tasks
from .models import Booking, Order

PRODUCTS = ["bread", "milk", "tea"]


class PriceForm(forms.Form):
    """A new price."""

    product = forms.ChoiceField(choices=[(name, name) for name in PRODUCTS])
    cents = forms.IntegerField(min_value=1, max_value=100_000, initial=120)


def sold(shop, product):
    """At head office: return a shop's sales.  A shop can write anything there."""
    try:
        return caches[shop].get(f"sale:{product}", 0)
    except (ValueError, ResponseError):
        return "unreadable"


def show_office(request):
    """Show the prices, the sales of each shop, and the bookings."""
    rows = [
        [name, cache.get(f"price:{name}", "")]
        + [sold(shop, name) for shop in settings.SHOPS]
        for name in PRODUCTS
    ]
    page = {"form": PriceForm(), "shops": settings.SHOPS, "rows": rows}
    page["bookings"] = Booking.objects.order_by("-id")
    return render(request, "office.html", page)


@require_POST
def set_price(request):
    """Set a price for all shops, and let each print its label."""
    form = PriceForm(request.POST)
    if not form.is_valid():
        return HttpResponseBadRequest(form.errors.as_ul())
    product, cents = form.cleaned_data["product"], form.cleaned_data["cents"]
    cache.set(f"price:{product}", cents)
    for shop in settings.SHOPS:
        tasks.print_label.apply_async(
            [product, cents], queue=f"{shop}:jobs", countdown=2
        )
    return redirect("/")


def show_shop(request):
    """Show the prices, the sales, the last label and the orders."""
    rows = [
        (name, cache.get(f"price:{name}"), cache.get(f"sale:{name}", 0))
        for name in PRODUCTS
    ]
    page = {"shop": settings.SHOP, "rows": rows, "label": cache.get("label")}
    page["orders"] = Order.objects.order_by("-placed_at")
    return render(request, "shop.html", page)


@require_POST
def sell(request, product):
    """Count a sale at the till."""
    if cache.get(f"price:{product}") is None:
        return HttpResponseBadRequest("This product has no price.")
    cache.add(f"sale:{product}", 0)
    cache.incr(f"sale:{product}")
    return redirect("/")


@require_POST
def place_order(request, product):
    """Store an order, and then send it."""
    if (cents := cache.get(f"price:{product}")) is None:
        return HttpResponseBadRequest("This product has no price.")
    order = Order.objects.create(product=product, cents=cents)
    with suppress(OperationalError):  # The node is down; resend() finds the order.
        tasks.send(order)
    return redirect("/")


if settings.SHOP:
    urlpatterns = [
        path("", show_shop),
        path("sell/<product>", sell),
        path("order/<product>", place_order),
    ]
else:
    urlpatterns = [path("", show_office), path("price", set_price)]
