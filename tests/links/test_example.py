"""The application in ``examples/shops``, used as its README says."""

from __future__ import annotations

import random
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.process.harness import (
    PROJECT,
    ProcessCase,
    clean_environment,
    is_free,
    wait_until,
)
from tests.process.timing import PATIENCE_S

EXAMPLE = PROJECT / "examples/shops"
PLACES = OFFICE, *SHOPS = "office", "shop1", "shop2"
PORTS = 12
CSRF = "x" * 32
KILLS = [
    *[(place, kind) for place in PLACES for kind in ("node", "worker")],
    *[(OFFICE, "node"), (OFFICE, "worker")] * 2,
]


def until(what: str, look: Callable[[], object]) -> None:
    """Wait; a lost order is sent again only after a pause that grows with its age."""
    wait_until(what, look, 5 * PATIENCE_S)


class GuideTests(SynchronousTestCase):
    """The guide and the example agree."""

    def setUp(self) -> None:
        guide = (PROJECT / "docs/guide/shops.md").read_text("utf-8")
        self.section = guide.split("\n## Django and Celery\n")[1].split("\n## ")[0]

    def test_settings(self) -> None:
        """Each block of Python in the guide is a part of the example."""
        code = "".join(path.read_text("utf-8") for path in EXAMPLE.glob("chain/*.py"))
        blocks = re.findall(r"(?s)```python\n(.*?)```", self.section)
        self.assertIn("CACHES", blocks[0])
        for block in blocks:
            self.assertIn(block, code)

    def test_rules(self) -> None:
        """The example's shops have the rules of the guide."""
        [rules] = re.findall(r"kvs link add shop1 (--pull.*jobs')", self.section)
        launcher = (EXAMPLE / "run.py").read_text("utf-8")
        self.assertIn(f'"{rules}"', re.sub(r'"\n +"', "", launcher))


class ExampleTests(ProcessCase):
    """A copy of the example runs."""

    def setUp(self) -> None:
        super().setUp()
        self.copy = Path(shutil.copytree(EXAMPLE, self.directory / "copy"))
        self.files = files_of(self.copy)
        self.port = next(
            port
            for port in random.sample(range(28_200, 28_980, PORTS), 50)
            if self.are_free(port)
        )
        self.output = self.directory / "output"
        with self.output.open("wb") as output:
            self.launcher = subprocess.Popen(
                [sys.executable, "run.py", f"--port={self.port}"],
                cwd=self.copy,
                env=clean_environment({}),
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                bufsize=0,
            )
        self.addCleanup(self.launcher.communicate, timeout=PATIENCE_S)
        self.addCleanup(self.launcher.terminate)
        until("the example starts", lambda: "Ctrl-C" in self.printed())
        self.data = Path(re.findall(r"data are in (.*)", self.printed())[0])
        self.addCleanup(self.keep_logs)
        self.set_price(120)
        for shop in SHOPS:
            self.see(shop, "milk <td>120")

    def are_free(self, first: int) -> bool:
        return all(is_free(f"127.0.0.1:{first + n}") for n in range(PORTS))

    def keep_logs(self) -> None:
        for log in self.data.glob("*/*.log"):
            shutil.copy(log, self.directory / f"{log.parent.name}-{log.name}")

    def printed(self) -> str:
        text = self.output.read_text("utf-8")
        self.assertIsNone(self.launcher.poll(), text)
        return text

    def type(self, line: str) -> None:
        assert self.launcher.stdin is not None
        self.launcher.stdin.write(f"{line}\n".encode())

    def ask(self, place: str, path: str = "/", form: str | None = None) -> str:
        """Get a page or send a form; raise ``OSError`` if the site fails."""
        port = self.port + PLACES.index(place)
        headers = {
            "Cookie": f"csrftoken={CSRF}",
            "X-CSRFToken": CSRF,
            "Content-Type": "application/x-www-form-urlencoded",
        }
        with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)) as site:
            try:
                site.request("GET" if form is None else "POST", path, form, headers)
                answer = site.getresponse()
            except HTTPException as error:
                raise OSError(error) from None
            if answer.status >= 400:
                raise OSError(f"{place}{path}: {answer.status}")
            return answer.read().decode()

    def see(self, place: str, text: str) -> None:
        until(f"{place} shows {text}", lambda: text in self.ask(place))

    def set_price(self, cents: int) -> None:
        form = f"product=milk&cents={cents}"
        until("the price is set", lambda: self.ask(OFFICE, "/price", form) == "")

    def query(self, place: str, sql: str) -> list[Any]:
        path = self.data / place / "db.sqlite3"
        with closing(sqlite3.connect(path, timeout=PATIENCE_S)) as database:
            return database.execute(sql).fetchall()

    def wait_confirmed(self, shop: str) -> None:
        sql = "SELECT id FROM chain_order WHERE NOT is_confirmed"
        until(f"{shop} has all confirmations", lambda: not self.query(shop, sql))

    def test_tour(self) -> None:
        """A shop sells while it is cut off and catches up; Ctrl-C leaves nothing."""
        self.see("shop1", "milk: 120 cents")
        self.type("cut shop1")
        self.type("links")
        until("the links are listed", lambda: re.search(r"\nshop2 +\w", self.printed()))
        self.set_price(135)
        for shop in SHOPS:
            self.ask(shop, "/sell/milk", "")
            self.ask(shop, "/order/milk", "")
        self.see("shop2", "milk: 135 cents")
        self.see("shop2", "cents: booked")
        self.see(OFFICE, "milk <td>135 <td>0 <td>1")
        self.assertIn("milk for 120 cents: waits", self.ask("shop1"))
        self.type("mend shop1")
        self.see("shop1", "milk <td>135")
        self.see("shop1", "milk: 135 cents")
        self.see("shop1", "milk for 120 cents: booked")
        self.see(OFFICE, "milk <td>135 <td>1 <td>1")
        self.see(OFFICE, "Booked orders: 2")

        self.launcher.send_signal(signal.SIGINT)
        self.assertEqual(self.launcher.wait(PATIENCE_S), 0)
        self.assertNotIn("Traceback", self.output.read_text("utf-8"))
        self.assertTrue(self.are_free(self.port))
        self.assertFalse(self.data.exists())
        self.assertEqual(files_of(self.copy), self.files)
        for process in Path("/proc").glob("[0-9]*"):
            self.assertNotIn(self.data.name, _directory_of(process))

    def test_pickle_of_a_shop(self) -> None:
        """Head office does not unpickle what a shop has pushed."""
        import redis

        made = self.directory / "made-by-a-pickle"
        with redis.Redis("127.0.0.1", self.port + 7) as shop1:
            shop1.set(":1:sale:tea", f"cos\nmkdir\n(V{made}\ntR.")
        until("it is read", lambda: "unreadable" in self.ask(OFFICE) or made.exists())
        self.assertFalse(made.exists())

    def test_lost_order(self) -> None:
        """An order that a worker has taken and lost is booked, and a copy is not."""
        import redis

        self.type("cut shop1")
        self.type("kill shop1 web")  # Its restart shows that the cut is done.
        until("it restarts", lambda: self.printed().count("shop1$ django-admin r") == 2)
        self.see("shop1", "milk")
        with redis.Redis("127.0.0.1", self.port + 7) as shop1:
            self.ask("shop1", "/order/milk", "")
            self.assertTrue(shop1.rpop("orders"))
            self.ask("shop1", "/order/milk", "")
            shop1.lpush("orders", shop1.lindex("orders", 0))
        self.type("mend shop1")
        self.wait_confirmed("shop1")
        self.assertIn("Booked orders: 2<", self.ask(OFFICE))

    def test_cuts_and_kills(self) -> None:
        """Through ten cuts and ten kills, each order is booked once."""
        placed = dict.fromkeys(SHOPS, 0)

        def place_orders(seconds: float) -> None:
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                shop = random.choice(SHOPS)
                time.sleep(0.05)
                try:
                    self.ask(shop, "/order/milk", "")
                except OSError:
                    continue  # Without its node, a shop has no price.
                placed[shop] += 1

        def wait_for_booking(shop: str) -> None:
            sql = f"SELECT COUNT(*) FROM chain_booking WHERE shop = '{shop}'"
            before = self.query(OFFICE, sql)

            def has_more() -> bool:
                place_orders(0.2)
                return self.query(OFFICE, sql) != before

            until(f"an order of {shop} is booked", has_more)

        for place, kind in random.sample(KILLS, len(KILLS)):
            shop = random.choice(SHOPS)
            self.type(f"cut {shop}")
            place_orders(2)
            self.type(f"mend {shop}")
            # The workers are busy with the backlog when the kill comes.
            wait_for_booking(shop)
            self.type(f"kill {place} {kind}")
            place_orders(1)
            wait_for_booking(place if place in SHOPS else shop)

        orders = []
        for shop in SHOPS:
            self.wait_confirmed(shop)
            own = self.query(shop, f"SELECT '{shop}', id, cents FROM chain_order")
            self.assertEqual(len(own), placed[shop])
            orders += own
        booked = self.query(OFFICE, "SELECT shop, order_id, cents FROM chain_booking")
        self.assertEqual(sorted(booked), sorted(orders))
        log = (self.data / OFFICE / "worker.log").read_text("utf-8")
        runs = len(re.findall(r"book_order\S+ succeeded", log))
        print(f"{len(orders)} orders were booked by {runs} runs of the task")


def _directory_of(process: Path) -> str:
    try:
        return str((process / "cwd").readlink())
    except OSError:
        return ""


def files_of(directory: Path) -> list[Path]:
    """Return the files in a directory, without Python's own cache."""
    return sorted(one for one in directory.rglob("*") if "__pycache__" not in one.parts)
