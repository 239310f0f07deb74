"""
Django's admin site, as a load of ``waiting_client``.

One user opens the start page again and again.  Django reads and saves the session in
the cache for each request.  Its test client replaces the web server.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable

import django
from django.conf import settings
from django.contrib import admin, auth
from django.core.management import call_command
from django.test import Client
from django.urls import path

urlpatterns: list[object] = []


def configure(address: str) -> None:
    """Set up a project whose users are in an SQLite database in memory."""
    apps = "admin", "auth", "contenttypes", "sessions", "messages"
    cache = "django.core.cache.backends.redis.RedisCache"
    templates = "django.template.backends.django.DjangoTemplates"
    processors = ["django.contrib.auth.context_processors.auth"]
    options = {"context_processors": processors}
    settings.configure(
        SECRET_KEY=secrets.token_hex(),
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF=__name__,
        STATIC_URL="/static/",
        INSTALLED_APPS=[f"django.contrib.{name}" for name in apps],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        TEMPLATES=[{"BACKEND": templates, "APP_DIRS": True, "OPTIONS": options}],
        DATABASES={
            "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        },
        CACHES={"default": {"BACKEND": cache, "LOCATION": f"redis://{address}"}},
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        SESSION_SAVE_EVERY_REQUEST=True,
    )
    django.setup()
    call_command("migrate", verbosity=0)
    urlpatterns.append(path("admin/", admin.site.urls))


def log_in(address: str) -> Callable[[], None]:
    """Return a function that opens the page, with the cache at this address."""
    configure(address)
    client = Client()
    client.force_login(auth.get_user_model().objects.create_superuser("admin"))

    def open_page() -> None:
        assert client.get("/admin/").status_code == 200

    return open_page
