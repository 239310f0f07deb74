"""A Celery application that knows nothing of links; only its route names the list."""

from __future__ import annotations

import os
from pathlib import Path

from celery import Celery  # type: ignore[import-untyped] # It has no types.

app = Celery("chain", broker=os.environ["BROKER_URL"])
app.conf.task_routes = {"book": {"queue": "orders"}}


def book(number: int) -> None:
    """Note an order in the file of this worker."""
    with Path("booked").open("a", encoding="utf-8") as file:
        file.write(f"{number}\n")


app.task(name="book")(book)

if __name__ == "__main__":
    for order in range(int(os.environ["ORDERS"])):
        app.send_task("book", [order])
