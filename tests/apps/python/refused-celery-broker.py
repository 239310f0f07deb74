"""Celery's broker is a queue."""

from celery import Celery
from common import URL

Celery(broker=URL).send_task("square", [3], retry=False)
