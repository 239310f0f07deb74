"""
Type the commands of the README into two terminals, word for word.

Run in a copy of the tree that has no .venv yet, in place of ``git clone``.  The first
block starts the demo, and ``twistd kvs`` takes its place.  The other blocks go into a
second terminal, and a block of ``text`` shows what the one before it prints.  The tests
and the containers have nox sessions of their own.
"""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from threading import Timer
from urllib.request import ProxyHandler, build_opener

LIMIT_S = 600.0
PATIENCE_S = 60.0
PORTS = 6380, *range(8080, 8090)
DONE = "--- done ---"
GET = re.compile(r"^.*\bkvs get .*$", re.M)
UNTIL_FOUND = rf"timeout {PATIENCE_S:g} sh -c 'until \g<0>; do sleep 1; done'"
"""A read without a payload may overtake the write at another node."""
UNTIL_READY = "curl -fs --retry 6 --retry-all-errors 127.0.0.1:8080/health/ready\n"
SECTION = re.compile(r"\A.*?^## Run four containers$", re.M | re.S)
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.M | re.S)


class Terminal:
    """A shell that this program types into."""

    def __init__(self, *command: str) -> None:
        """Open it."""
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            bufsize=1,
            start_new_session=True,
        )

    def type(self, text: str, *, until: str) -> str:
        """Return what is printed then, up to a line that contains ``until``."""
        assert self.process.stdin is not None and self.process.stdout is not None
        print(text, end="", flush=True)
        self.process.stdin.write(text)
        lines: list[str] = []
        for line in self.process.stdout:
            print(f"    {line}", end="", flush=True)
            lines.append(line)
            if until in line:
                return "".join(lines)
        raise SystemExit(f"the terminal has ended; expected {until!r}")

    def run(self, commands: str) -> str:
        """Return what commands print."""
        patient = GET.sub(UNTIL_FOUND, commands)
        return self.type(f"{patient}echo '{DONE}'\n", until=DONE)

    def poll(self, commands: str, shown: str) -> str:
        """Repeat commands until they print this, or patience ends."""
        give_up_at = time.monotonic() + PATIENCE_S
        while True:
            printed = self.run(commands)
            if shows(printed, shown) or time.monotonic() > give_up_at:
                return printed

    def signal(self, number: int) -> None:
        """Send a signal to all that runs in it."""
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)

    def interrupt(self) -> None:
        """Press Ctrl-C, and wait until all has ended."""
        self.signal(signal.SIGINT)
        status = self.process.wait(PATIENCE_S)
        if status not in (0, -signal.SIGINT, 128 + signal.SIGINT):
            raise SystemExit(f"exit status {status} after Ctrl-C")


def shows(printed: str, shown: str) -> bool:
    """Return whether a block has printed what the README shows."""
    return bool(re.search(".*".join(map(re.escape, shown.split("..."))), printed))


def check(printed: str, shown: str) -> None:
    """End the run if a block does not print what the README shows."""
    if not shows(printed, shown):
        raise SystemExit(f"the README shows\n{shown}\nand this was printed\n{printed}")


def check_ports() -> None:
    """End the run if the README's commands would write to some other program."""
    for port in PORTS:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            raise SystemExit(f"the README needs port {port}: {error}") from None


def check_page(url: str) -> None:
    """End the run unless the web UI is at this address."""
    with build_opener(ProxyHandler({})).open(url, timeout=PATIENCE_S) as answer:
        check(answer.read().decode(), "<!doctype html>")


def main() -> None:
    """Type all blocks, and before the demo ends also what it has printed to try."""
    # A shell starts what it runs in the background with SIGINT ignored, and that is
    # inherited; at a terminal it is not.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    [section] = SECTION.findall(Path("README.md").read_text("utf-8"))
    (_, first), *blocks = [
        block for block in BLOCK.findall(section) if "twisted.trial" not in block[1]
    ]
    check_ports()
    [page] = re.findall(r"`(http://.*?)`", section)
    demo, other = Terminal("bash", "-c", first), Terminal("bash", "-eu")
    too_late = Timer(LIMIT_S, lambda: demo.signal(signal.SIGKILL))
    too_late.start()
    try:
        # When a command fails, the terminal must end with all that still runs in it.
        other.run("trap 'kill 0' EXIT\n")
        printed = demo.type("", until="Ctrl-C")
        to_try = "".join(re.findall(r"^ +\S*(?:kvs|curl) .*\n", printed, re.M))
        check(other.poll(to_try, '"hello"'), '"hello"')
        check_page(page)
        for kind, text in blocks:
            if kind == "text":
                check(printed, text)
            elif "twistd" in text:
                demo.interrupt()
                demo = Terminal("bash", "-c", text)
                demo.type("", until="listens on")
                other.run(UNTIL_READY)
            else:
                printed = other.run(text)
        demo.interrupt()
    finally:
        too_late.cancel()
        demo.signal(signal.SIGKILL)
        other.signal(signal.SIGKILL)


if __name__ == "__main__":
    main()
