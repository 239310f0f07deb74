"""Huey, with its schedule."""

from common import URL, main, note
from huey import RedisHuey

huey = RedisHuey(url=URL)
task = huey.task()(note)


def _put(name, delay_s):
    task(name, delay=delay_s or None)


main(lambda: huey.create_consumer().run(), _put)
