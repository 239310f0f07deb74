"""One application for head office and all shops."""

# Django must load Celery's settings before a view queues a task.
from .celery import app

__all__ = ["app"]
