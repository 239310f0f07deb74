"""
Serves Django's admin site, and prints its requests per second.

``python -m bench.django_site HOST:PORT SECONDS``

One user opens the start page again and again.  Django reads and saves the session in
the cache at that address for each request.  Its test client replaces the web server.
"""

from __future__ import annotations

import secrets
import sys
import time

import django
from django.conf import settings
from django.contrib import admin, auth
from django.core.management import call_command
from django.test import Client
from django.urls import path

WARM_REQUESTS = 20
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


def main() -> None:
    """Log in, and count the pages."""
    configure(sys.argv[1])
    client = Client()
    client.force_login(auth.get_user_model().objects.create_superuser("admin"))
    for _ in range(WARM_REQUESTS):
        client.get("/admin/")
    began, pages = time.perf_counter(), 0
    while (took_s := time.perf_counter() - began) < float(sys.argv[2]):
        assert client.get("/admin/").status_code == 200
        pages += 1
    print(pages / took_s)


if __name__ == "__main__":
    main()
