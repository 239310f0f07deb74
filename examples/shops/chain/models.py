"""Each place has an SQL database of its own."""

import uuid

from django.db import models
from django.utils import timezone


class Order(models.Model):
    """In a shop: an order, which is sent until head office has confirmed it."""

    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    product = models.CharField(max_length=50)
    cents = models.PositiveIntegerField()
    placed_at = models.DateTimeField(default=timezone.now)
    resend_at = models.DateTimeField(default=timezone.now)
    is_confirmed = models.BooleanField(default=False, db_index=True)


class Booking(models.Model):
    """At head office: an order that is booked."""

    shop = models.CharField(max_length=50)
    order_id = models.UUIDField()
    product = models.CharField(max_length=50)
    cents = models.PositiveIntegerField()

    class Meta:
        constraints = [
            models.UniqueConstraint(fields=["shop", "order_id"], name="booked_once")
        ]
