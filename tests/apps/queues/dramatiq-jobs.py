"""Dramatiq, which takes its jobs with a script."""

import signal

import dramatiq
from common import URL, main, note
from dramatiq.brokers.redis import RedisBroker

broker = RedisBroker(url=URL)
dramatiq.set_broker(broker)
actor = dramatiq.actor(note)


def _work():
    broker.emit_after("process_boot")
    dramatiq.Worker(broker, worker_threads=1).start()
    signal.pause()


def _put(name, delay_s):
    actor.send_with_options(args=(name,), delay=1000 * delay_s or None)


main(_work, _put)
