"""The settings of all places.  Only the environment differs."""

import json
import os

SHOPS = ["shop1", "shop2"]
SHOP = os.environ.get("SHOP")  # Head office has none.
URL = os.environ["REDIS_URL"]  # The node of this place.
RESEND_S = 10  # A shop sends an order again if it has no confirmation by then.

store = {
    "BACKEND": "django.core.cache.backends.redis.RedisCache",
    "LOCATION": URL,
    "TIMEOUT": None,  # By default, prices and sales expire after 300 s.
    "OPTIONS": {"serializer": json},  # With pickle, a shop can run code at head office.
}
CACHES = {"default": store}
if not SHOP:
    CACHES |= {shop: store | {"KEY_PREFIX": f"{shop}:"} for shop in SHOPS}

CELERY_BROKER_URL = URL
CELERY_ACCEPT_CONTENT = ["json"]
CELERY_TASK_ROUTES = {"chain.tasks.book_order": {"queue": "orders"}}
CELERY_TASK_ACKS_LATE = True  # A task that is interrupted runs again,
CELERY_TASK_REJECT_ON_WORKER_LOST = True  # also if only its own process is killed.
# A killed worker's tasks return after this time.  Keep it above your longest countdown.
CELERY_BROKER_TRANSPORT_OPTIONS = {"visibility_timeout": 60}

CELERY_BROKER_CONNECTION_MAX_RETRIES = None
CELERY_BEAT_SCHEDULER = (
    "celery.beat:Scheduler"  # It has no file that a kill can damage.
)
CELERY_BEAT_SCHEDULE = {"resend": {"task": "chain.tasks.resend", "schedule": RESEND_S}}

SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
INSTALLED_APPS = ["chain"]
ROOT_URLCONF = "chain.views"
MIDDLEWARE = ["django.middleware.csrf.CsrfViewMiddleware"]
TEMPLATES = [
    {"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}
]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
