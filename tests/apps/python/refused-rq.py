"""RQ is a queue."""

from common import URL
from redis import Redis
from rq import Queue

queue = Queue(connection=Redis.from_url(URL))
assert [queue.enqueue("math.sqrt", 9).id] == queue.job_ids
