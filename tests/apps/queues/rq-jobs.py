"""
RQ, with its scheduler.

If a file ``doomed`` holds the process id of a node, the worker stops that process just
before it sends its next increment.
"""

import os
import signal
from datetime import timedelta
from pathlib import Path

from common import PATIENT_URL as URL
from common import main, note
from redis import Connection, Redis
from rq import Queue, Retry, Worker

DOOMED = Path("doomed")


class _Dooming(Connection):
    def send_packed_command(self, command, check_health=True):
        if b"HINCRBY" in b"".join(command) and DOOMED.exists():
            os.kill(int(DOOMED.read_text()), signal.SIGSTOP)
            DOOMED.unlink()
        super().send_packed_command(command, check_health)


def _put(name, delay_s):
    if delay_s:
        queue.enqueue_in(timedelta(seconds=delay_s), note, name)
    elif name.startswith("joined"):
        queue.enqueue(note, name, depends_on=queue.enqueue("time.sleep", 0.1))
    else:
        queue.enqueue(note, name, retry=Retry(max=1) if "retried" in name else None)


queue = Queue(connection=Redis.from_url(URL))
if DOOMED.exists():
    queue = Queue(connection=Redis.from_url(URL, connection_class=_Dooming))
if __name__ == "__main__":
    main(lambda: Worker([queue]).work(with_scheduler=True), _put)
