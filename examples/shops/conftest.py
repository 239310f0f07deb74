"""Runs the application of all places in the test's process, each with its own node."""

import os
import runpy
from contextlib import contextmanager, suppress

import django
import pytest
from celery import Celery
from django.core.management import call_command
from django.db import connection, transaction
from django.test import override_settings
from run import RULES, SHOPS

from twisted_kvs.pytest_plugin import shops_fixture

# Django reads its settings before a node runs; ``at`` then sets the real URL.
os.environ |= {
    "DJANGO_SETTINGS_MODULE": "chain.settings",
    "REDIS_URL": "redis://unused.invalid",
    "SECRET_KEY": "only for tests",
}
django.setup()

places = shops_fixture(dict.fromkeys(SHOPS, RULES))


@pytest.fixture(scope="session")
def tables():
    """Create the tables in memory.  Shops and head office use different ones."""
    connection.settings_dict["NAME"] = ":memory:"
    call_command("migrate", run_syncdb=True, verbosity=0)


@pytest.fixture(autouse=True)
def database(tables):
    """Undo what a test writes to the SQL database."""
    with transaction.atomic():
        yield
        transaction.set_rollback(True)


@pytest.fixture
def at(places, monkeypatch):
    """Return a context manager in which the application has the settings of a place."""

    @contextmanager
    def at(place):
        is_shop = place in SHOPS
        node = places.shop(place) if is_shop else places.office
        monkeypatch.setenv("REDIS_URL", node.redis_url)
        monkeypatch.setenv("SHOP", place if is_shop else "")
        own = runpy.run_module("chain.settings")
        changed = {name: own[name] for name in ("SHOP", "URL", "CACHES")}
        # Tasks use the latest Celery application.
        with override_settings(**changed), Celery("chain") as app:
            app.config_from_object(own, namespace="CELERY")
            yield Worker(app)

    return at


class Worker:
    """Runs the tasks of one place when the test says so."""

    def __init__(self, app):
        self.app = app

    def work(self, name):
        """Run all tasks that wait in a queue; return their number."""
        count = 0
        with (
            self.app.connection_for_read() as broker,
            broker.SimpleQueue(name) as queue,
            suppress(queue.Empty),
        ):
            while message := queue.get_nowait():
                args, kwargs, _ = message.payload
                self.app.tasks[message.headers["task"]](*args, **kwargs)
                message.ack()
                count += 1
        return count
