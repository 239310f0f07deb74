"""
Orders go to head office, and jobs go to a shop.

The link moves each message once.  But Celery takes a message from its list before it
notes it as unacknowledged, so a kill between the two loses the order.  After other
kills it runs the task twice.  So a shop sends an order until head office confirms it,
and head office books it only the first time.
"""

from datetime import timedelta

from celery import shared_task
from django.conf import settings
from django.core.cache import cache
from django.db import OperationalError
from django.utils import timezone
from redis import Redis

from .models import Booking, Order


def send(order):
    """In a shop: queue an order for head office."""
    now = timezone.now()
    # The pause doubles, so few copies pile up while head office has no worker.
    order.resend_at = now + max(
        now - order.placed_at, timedelta(seconds=settings.RESEND_S)
    )
    book_order.delay(settings.SHOP, str(order.id), order.product, order.cents)
    order.save(update_fields=["resend_at"])


@shared_task(autoretry_for=[OperationalError], retry_backoff=True)
def book_order(shop, order_id, product, cents):
    """At head office: book an order unless it is booked, and confirm it."""
    if shop not in settings.SHOPS:
        raise ValueError(f"unknown shop: {shop!r}")
    Booking.objects.get_or_create(
        shop=shop, order_id=order_id, defaults={"product": product, "cents": cents}
    )
    confirm_order.apply_async([order_id], queue=f"{shop}:jobs")


@shared_task
def confirm_order(order_id):
    """In a shop: stop sending an order."""
    Order.objects.filter(id=order_id).update(is_confirmed=True)


@shared_task
def resend():
    """In a shop: send the orders again whose confirmation is overdue."""
    with Redis.from_url(settings.URL) as node:
        if node.llen("orders"):
            return  # They may still wait for the line.
    for order in Order.objects.filter(is_confirmed=False, resend_at__lt=timezone.now()):
        send(order)


@shared_task
def print_label(product, cents):
    """In a shop: print a label.  After a cut, the cache may still have an old price."""
    cache.set("label", f"{product}: {cents} cents")
