"""Celery's chords and RQ's dependent jobs finish, unless they span a partition."""

from celery import Celery, chord
from celery.app.task import Context
from common import OTHER_URL, URL, network
from redis import Redis
from rq import Queue, SimpleWorker

SIDES = URL, OTHER_URL
apps = [Celery(broker=url, backend=url) for url in SIDES]
queues = [Queue(connection=Redis.from_url(url)) for url in SIDES]


def _take_part(app):
    """Take a task as a worker does; return what its result backend gets to know."""
    with app.connection() as connection, connection.SimpleQueue("celery") as tasks:
        message = tasks.get_nowait()
        message.ack()
    return Context(message.headers, **message.decode()[2])


for is_cut in False, True:
    # The cut may undo the last pop of the first round, so each has its own queue.
    callbacks = f"callbacks-{is_cut}"
    left, right, callback = map(apps[0].signature, ("left", "right", "callback"))
    chord([left, right], app=apps[0])(callback.set(queue=callbacks))
    parts = [_take_part(app) for app in apps]
    parent = queues[0].enqueue("math.sqrt", 9)
    if is_cut:
        network("cut")
    for app, part in zip(apps, parts, strict=True):
        app.backend.mark_as_done(part.id, None, request=part)
    child = queues[1].enqueue("math.sqrt", 4, depends_on=parent.id)
    SimpleWorker(queues[:1]).work(burst=True)
    if is_cut:
        network("heal")
    SimpleWorker(queues[1:]).work(burst=True)
    assert child.get_status() == ("deferred" if is_cut else "finished")
    assert (queues[0].connection.rpop(callbacks) is None) == is_cut
