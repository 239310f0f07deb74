"""How a node logs, and that twistd and twist let it."""

from __future__ import annotations

import io
import json
import signal
import sys
from pathlib import Path
from typing import Any

from twisted.application.service import Application, Service
from twisted.logger import FileLogObserver, ILogObserver, Logger, LogLevel
from twisted.python.failure import Failure
from twisted.python.log import textFromEventDict
from twisted.trial.unittest import SynchronousTestCase
from twisted.web._newclient import HTTPClientParser

from twisted_kvs.service.log.formats import (
    LEVELS,
    LoggedService,
    LogStyle,
    emit_json,
    find_observer,
    syslog_target,
)
from twisted_kvs.service.log.queue import LogQueue


class Untellable:
    """Something that cannot be shown."""

    def __str__(self) -> str:
        raise ValueError("no")

    __repr__ = __str__


def formatting(style: LogStyle, out: io.StringIO) -> ILogObserver:
    """Return an observer that writes to memory, without a queue."""
    return style.filtered(FileLogObserver(out, style.write))


def finished_queue() -> LogQueue:
    """Return a queue that waits until each line is written."""
    queue = LogQueue()
    queue.finish()
    return queue


def to_syslog(style: LogStyle, events: list[dict[str, Any]]) -> ILogObserver:
    """Return an observer that appends to a list what syslog would get."""
    queue = finished_queue()
    queue.open(syslog_target(style, events.append))
    return style.filtered(queue)


class LogCase(SynchronousTestCase):
    """A log in memory."""

    def setUp(self) -> None:
        self.out = io.StringIO()

    def logger(self, form: str = "text", level: str = "info") -> Logger:
        """Log to memory."""
        style = LogStyle(form=form, level=level)
        observer = formatting(style, self.out)
        return Logger(namespace="tests.log", observer=observer)

    @property
    def lines(self) -> list[str]:
        """What was logged."""
        return self.out.getvalue().splitlines()

    def only(self) -> dict[str, Any]:
        """Read the one line of JSON that was logged."""
        [line] = self.lines
        said = json.loads(line)
        assert isinstance(said, dict)
        return said


def failure() -> Failure:
    """Fail, with a line break in the error."""
    try:
        raise OSError("no\nroom")
    except OSError:
        return Failure()


class TextTests(LogCase):
    """Lines for people."""

    def test_a_line(self) -> None:
        """A line has the time, the level, the logger's name and the message."""
        self.logger().warn("{peer} is slow", peer="a:1")
        [line] = self.lines
        self.assertRegex(line, r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d[+-]\d{4} ")
        self.assertEqual(line.split(" ", 1)[1], "warn     tests.log: a:1 is slow")

    def test_nothing_said_makes_another_line(self) -> None:
        """
        Control characters are escaped, so that a client's text cannot forge a line.
        """
        self.logger().info("{said}", said="x\n2026-01-01 fake\r\x1b[2J\x00")
        [line] = self.lines
        self.assertIn(r"x\n2026-01-01 fake\r\x1b[2J\x00", line)
        self.logger().info("{said}", said="\x9b31mred\x85\u2028\u2029\u00e9")
        self.assertIn("\\x9b31mred\\x85\\u2028\\u2029\u00e9", self.lines[1])

    def test_nor_does_a_traceback(self) -> None:
        """Control characters in a traceback are escaped, too."""
        try:
            raise OSError("\x1b[31mred\rgone")
        except OSError:
            self.logger().failure("no")
        text = self.out.getvalue()
        self.assertNotIn("\x1b", text)
        self.assertNotIn("\r", text)
        self.assertIn("\\x1b[31mred\\rgone", self.lines[-1])

    def test_what_a_file_cannot_hold_is_escaped(self) -> None:
        """No line is lost for a letter that the file's encoding does not have."""
        for encoding, said in (
            ("ascii", "\\xe5 \\udcff"),
            ("utf-8", "\u00e5 \\udcff"),
        ):
            path = Path(self.mktemp())
            with path.open("w", encoding=encoding) as out:
                observer = LogStyle().observer(out, finished_queue())
                Logger("tests", observer=observer).info("{x}", x="\u00e5 \udcff")
            self.assertIn(said, path.read_text(encoding))

    def test_a_failure(self) -> None:
        """The traceback follows the message, indented."""
        self.logger().failure("cannot {do}", failure=failure(), do="write")
        first, *rest = self.lines
        self.assertIn("critical tests.log: cannot write: OSError: no", first)
        self.assertIn("\tTraceback (most recent call last):", rest)
        self.assertTrue(all(line.startswith("\t") for line in rest))

    def test_what_cannot_be_told(self) -> None:
        """An event that cannot be formatted is still a line."""
        self.logger().info("{absent}")
        self.logger().info("{x}", x=Untellable())
        self.logger("json").info("a number", n=10**5000)
        self.assertEqual(len(self.lines), 3)


class JsonTests(LogCase):
    """Lines for machines."""

    def test_an_event(self) -> None:
        """An event is one line with its message and fields, and its time is in UTC."""
        self.logger("json").info(
            "{peer}:\n{n} of {part}, {who}", peer="\u00e9", n=3, part=0.5, who=self
        )
        said = self.only()
        self.assertEqual(set(said), {"time", "level", "logger", "message", "fields"})
        self.assertTrue(said["time"].endswith("+00:00"))
        self.assertEqual((said["level"], said["logger"]), ("info", "tests.log"))
        self.assertTrue(said["message"].startswith("\u00e9:\n3 of 0.5"))
        self.assertEqual(
            said["fields"], {"peer": "\u00e9", "n": 3, "part": 0.5, "who": str(self)}
        )

    def test_a_failure(self) -> None:
        """The traceback is a field in the same line of JSON."""
        self.logger("json").failure("cannot {do}", failure=failure(), do="write")
        said = self.only()
        self.assertEqual(said["level"], "critical")
        self.assertEqual(said["error"], "OSError: no\nroom")
        self.assertIn("Traceback (most recent call last):\n", said["traceback"])
        self.assertEqual(said["fields"], {"do": "write"})

    def test_what_json_cannot_say(self) -> None:
        """Whatever is in an event, it is a line of JSON."""
        self.logger("json").info(
            "{x}", x=Untellable(), nan=float("nan"), bytes=b"\xff", lone="\ud800"
        )
        fields = self.only()["fields"]
        self.assertEqual(fields["x"], "<Untellable>")
        self.assertEqual((fields["nan"], fields["bytes"]), ("nan", r"b'\xff'"))

    def test_what_repeats_the_message(self) -> None:
        """A field that is the whole message is not repeated."""
        self.logger("json").info("{line}", line="started")
        self.assertNotIn("fields", self.only())


class LevelTests(LogCase):
    """What is below the level is not written."""

    def test_each(self) -> None:
        """Every level shows itself and what is above."""
        for number, level in enumerate(LEVELS):
            self.out = io.StringIO()
            log = self.logger(level=level)
            for name in LEVELS:
                log.emit(LogLevel.levelWithName(name), "x")
            shown = [line.split()[1] for line in self.lines]
            self.assertEqual(shown, list(LEVELS[number:]))

    def test_standard_error(self) -> None:
        """The reason why a node cannot start is always logged, as an error."""
        style = LogStyle(level="critical")
        observer = formatting(style, self.out)
        Logger(namespace="stderr", observer=observer).error("kvs: no")
        self.assertEqual(len(self.lines), 1)

    def test_first_lines_of_twistd(self) -> None:
        """The first lines of twistd appear only at level debug; its others stay."""
        for level, lines in (("info", 1), ("debug", 3)):
            self.out = io.StringIO()
            style = LogStyle(level=level)
            observer = formatting(style, self.out)
            for namespace, line in (
                ("twisted.scripts.twistd", "reactor class: EPollReactor."),
                ("log_legacy", "Site starting on 8080"),
                ("log_legacy", "(TCP Port 8080 Closed)"),
            ):
                Logger(namespace=namespace, observer=observer).info(line)
            self.assertEqual(len(self.lines), lines, level)

    def test_a_talkative_peer(self) -> None:
        """Bad responses from a peer's port are not logged one by one."""
        namespace = "twisted.web._newclient.HTTPClientParser"
        for level, lines in (("debug", 1), ("warn", 1), ("critical", 0)):
            self.out = io.StringIO()
            style = LogStyle(level=level)
            observer = formatting(style, self.out)
            log = Logger(namespace=namespace, observer=observer)
            log.info("Ignoring unexpected {code} response", code=100)
            log.warn("something else")
            self.assertEqual(len(self.lines), lines, level)
        self.assertEqual(HTTPClientParser._log.namespace, namespace)


class DestinationTests(SynchronousTestCase):
    """Lines go where the options of twistd and twist send them."""

    def setUp(self) -> None:
        self.later: list[Any] = []
        self.style = LogStyle(form="json", level="warn")
        # An earlier test run may have come with a handler of its own.
        for number in (signal.SIGUSR1, signal.SIGHUP):
            before = signal.signal(number, signal.SIG_DFL)
            self.addCleanup(signal.signal, number, before)

    def find(self, options: dict[str, Any] | None) -> ILogObserver | None:
        """Look for the observer that goes with the options of a command."""
        queue = finished_queue()
        return find_observer(self.style, options, queue, call_later=self.later.append)

    def say(self, observer: ILogObserver) -> None:
        """Log one line that is to be written, and one that is not."""
        log = Logger(namespace="tests.log", observer=observer)
        log.info("not this")
        log.warn("this")

    def test_without_a_command(self) -> None:
        """Without a command, nothing is found."""
        self.assertIsNone(self.find(None))

    def test_standard_output(self) -> None:
        """In the foreground lines go to standard output."""
        for name in ("", "-"):
            path = Path(self.mktemp())
            self.patch(sys, "stdout", self.enterContext(path.open("w")))
            observer = self.find({"nodaemon": True, "logfile": name})
            assert observer is not None
            self.say(observer)
            self.assertEqual(json.loads(path.read_text())["message"], "this")

    def test_a_file(self) -> None:
        """--logfile is obeyed; SIGUSR1 begins a new one, as twistd promises."""
        path = Path(self.mktemp())
        observer = self.find({"nodaemon": False, "logfile": str(path)})
        assert observer is not None
        self.say(observer)
        self.assertEqual(json.loads(path.read_text())["message"], "this")
        signal.raise_signal(signal.SIGUSR1)
        [rotate] = self.later
        rotate()
        self.say(observer)
        self.assertEqual(path.with_name(path.name + ".1").read_text().count("\n"), 1)
        self.assertEqual(path.read_text().count("\n"), 1)

    def test_a_file_that_was_renamed(self) -> None:
        """SIGHUP begins a new log file, as logrotate expects."""
        path = Path(self.mktemp())
        observer = self.find({"nodaemon": False, "logfile": str(path)})
        assert observer is not None
        self.say(observer)
        old = path.rename(path.with_name("old"))
        signal.raise_signal(signal.SIGHUP)
        [reopen] = self.later
        reopen()
        self.say(observer)
        for file in (old, path):
            self.assertEqual(file.read_text().count("\n"), 1)
        # Where no new one can be made, the old one goes on.
        path.rename(old)
        path.mkdir()
        reopen()
        self.say(observer)
        self.assertEqual(old.read_text().count("\n"), 2)

    def test_a_daemon_on_standard_output(self) -> None:
        """No observer is made, so that twistd refuses this with its own message."""
        self.assertIsNone(self.find({"nodaemon": False, "logfile": "-"}))

    def test_syslog(self) -> None:
        """With --syslog an event is one message, in JSON if that is wanted."""
        events: list[dict[str, Any]] = []
        for form in ("json", "text"):
            self.style = LogStyle(form=form, level="warn")
            self.say(to_syslog(self.style, events))
        json_said, text_said = (textFromEventDict(event) or "" for event in events)
        self.assertEqual(json.loads(json_said)["message"], "this")
        self.assertEqual(text_said, "this\n")

    def test_twist(self) -> None:
        """Twist makes its observer itself, of our format, with our level."""
        options: dict[str, Any] = {"fileLogObserverFactory": None, "logLevel": None}
        self.assertIsNone(self.find(options))
        self.assertIs(options["logLevel"], LogLevel.warn)
        path = Path(self.mktemp())
        with path.open("w") as out:
            self.say(options["fileLogObserverFactory"](out))
        self.assertEqual(json.loads(path.read_text())["message"], "this")

    def test_twistd_takes_it(self) -> None:
        """The service hands it over to the application, which twistd asks for it."""
        observer = formatting(self.style, io.StringIO())
        logged, part = LoggedService(observer, LogQueue()), Service()
        part.setServiceParent(logged)
        application = Application("kvs")
        logged.setServiceParent(application)
        self.assertIs(application.getComponent(ILogObserver), observer)
        bare = Application("kvs")
        LoggedService(None, LogQueue()).setServiceParent(bare)
        self.assertIsNone(bare.getComponent(ILogObserver, None))


class GroupLineTests(SynchronousTestCase):
    """The launcher logs what the process of group 3 has written."""

    def passed_on(self, line: str, form: str) -> str:
        out = io.StringIO()
        emit_json(line, 3, formatting(LogStyle(form), out))
        return out.getvalue()

    def failure_line(self) -> str:
        out = io.StringIO()
        log = Logger("part", observer=formatting(LogStyle("json"), out))
        log.failure("cannot {what}", Failure(OSError("no")), what="{go}\non")
        return out.getvalue()

    def test_json(self) -> None:
        """Only the group is added."""
        line = self.failure_line()
        wanted = json.loads(line)
        wanted["message"] = f"group 3: {wanted['message']}"
        wanted["fields"]["group"] = 3
        self.assertEqual(json.loads(self.passed_on(line, "json")), wanted)

    def test_text(self) -> None:
        """An event stays one line, and its traceback is indented."""
        first, *rest = self.passed_on(self.failure_line(), "text").splitlines()
        self.assertIn(r"critical part: group 3: cannot {go}\non: OSError: no", first)
        self.assertEqual({line[0] for line in rest}, {"\t"})

    def test_syslog(self) -> None:
        """The traceback is not lost."""
        events: list[dict[str, Any]] = []
        line = json.dumps(json.loads(self.failure_line()) | {"traceback": "{where}"})
        emit_json(line, 3, to_syslog(LogStyle(), events))
        self.assertTrue(events[0]["isError"])
        self.assertIn("OSError: no\n{where}", textFromEventDict(events[0]) or "")

    def test_other_text(self) -> None:
        """Whatever else a process prints is an error of the logger stderr."""
        good = json.loads(self.failure_line())
        faults: list[dict[str, object]] = [
            {"level": "loud"},
            {"level": []},
            {"time": 1},
            {"fields": 1},
        ]
        texts = "kvs: {bad}", "1", "[]", "{}", "null", "[" * 100_000
        for line in (*texts, *(json.dumps(good | fault) for fault in faults)):
            found = json.loads(self.passed_on(line, "json"))
            self.assertEqual(
                [found[name] for name in ("level", "logger", "message", "fields")],
                ["error", "stderr", f"group 3: {line}", {"group": 3}],
            )
