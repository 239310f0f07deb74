"""
Runs applications whose hashes, sets and sorted sets grow large, through ``kill -9``.

The programs in ``collections/`` run as ``test_applications.py`` says, at a node that is
not the primary.  They find their number of jobs or entries in ``SIZE``.  Their orders
are "kill" for the primary, and "restart" for the same node.
"""

from __future__ import annotations

from tests.process.harness import free_names

from .programs import HERE, run_program, wait_equal
from .queue_case import QueueCase

PROGRAM_S = 3600.0
"""For a busy machine.  A program that makes no progress ends much earlier."""


class CollectionTests(QueueCase):
    """No job and no entry of a tag is lost."""

    def run_with(self, size: int, program: str, **settings: str) -> None:
        """Run a program against a new cluster."""
        *others, own = self.begin()

        def kill() -> None:
            # Stalls of a busy machine can move the role, rarely to the program's node.
            primary = self.primary()
            print(f"the primary is {primary.name}, the program's node {own.name}")
            others.sort(key=lambda node: node is not primary)
            self.kill(others[0])

        code, printed = run_program(
            HERE / "collections" / program,
            self.directory,
            {"REDIS": "{}:{}".format(*self.ports[own]), "SIZE": str(size)} | settings,
            {"kill": kill, "restart": lambda: self.bring_back(others[0])},
            PROGRAM_S,
        )
        print(printed[-3000:])
        self.assertEqual(code, 0)
        wait_equal(self.nodes)

    def test_sidekiq(self) -> None:
        """Sidekiq keeps 100,000 retries, and runs those that are due."""
        self.run_with(100_000, "sidekiq-retries.rb")

    def test_celery(self) -> None:
        """Celery keeps 50,000 scheduled jobs, and runs those that are due."""
        self.run_with(50_000, "celery-scheduled.py")

    def test_bullmq(self) -> None:
        """BullMQ runs 30,000 jobs, and lists them as completed."""
        self.run_with(30_000, "bullmq-completed.py")

    def test_clearing(self) -> None:
        """RQ and BullMQ clear more jobs than a step may write, at any scale."""
        oracle = "{}:{}".format(*self.start_redis(free_names(1)[0]))
        self.run_with(0, "clear-queues.py", ORACLE=oracle, SIZE="12000")

    def test_symfony(self) -> None:
        """Symfony invalidates a tag with 50,000 entries."""
        self.run_with(50_000, "symfony-tag.php")
