"""A Celery application that knows nothing of links; only its queues name the lists."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from celery import Celery  # type: ignore[import-untyped] # It has no types.

app = Celery("chain", broker=os.environ["BROKER_URL"])
app.conf.task_routes = {"book": {"queue": "orders"}}
app.conf.task_acks_late = True
app.conf.broker_transport_options = {
    "visibility_timeout": float(os.environ.get("VISIBILITY_S", "3600"))
}


def book(number: int) -> None:
    """Note an order in the file of this worker."""
    with Path("booked").open("a", encoding="utf-8") as file:
        file.write(f"{number}\n")


def book_at_third_try(task: Any, number: int) -> None:
    """Ask for two retries first."""
    if task.request.retries < 2:
        raise task.retry(countdown=0.5)
    book(number)


app.task(name="book")(book)
app.task(name="book_at_third_try", bind=True)(book_at_third_try)

if __name__ == "__main__":
    for order in range(int(os.environ["ORDERS"])):
        app.send_task("book", [order])
