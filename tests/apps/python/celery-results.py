"""Celery keeps the results of tasks here; its broker is another one."""

from celery import Celery
from celery.contrib.testing.worker import start_worker
from common import PATIENCE_S, URL

app = Celery(broker="memory://", backend=URL)
app.conf.broker_transport_options = {"polling_interval": 0.05}


@app.task(name="square")
def _square(n):
    return n * n


with start_worker(app, perform_ping_check=False, shutdown_timeout=PATIENCE_S):
    results = [_square.delay(n) for n in range(5)]
    assert [one.get(PATIENCE_S) for one in results] == [0, 1, 4, 9, 16]
    results[0].forget()
    assert app.AsyncResult(results[0].id).state == "PENDING"
