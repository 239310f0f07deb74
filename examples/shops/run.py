"""Start a head office and two shops on this machine, until Ctrl-C."""

import argparse
import os
import secrets
import select
import shlex
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from line import Line

SHOPS = ["shop1", "shop2"]
PLACES = ["office", *SHOPS]
RULES = (
    "--pull :1:price: --push :1:sale: --send orders "
    "--receive '{shop}:jobs' --as '{shop}:jobs'"
)
MODULES = {"kvs": "twisted_kvs", "celery": "celery", "django-admin": "django"}
HELP = """Type one of these; Ctrl-C stops all, and deletes the data:
  cut shop1 | mend shop1       cut or mend a shop's line
  kill shop1 node|worker|web   kill -9, also in shop2 or office; it starts again
  links                        show the links"""
# Your own settings of kvs must not reach these nodes.
ENVIRON = {
    name: value
    for name, value in os.environ.items()
    if not name.startswith("KVS_") and name not in ("IPPORT", "K", "VIEW")
} | {
    "DJANGO_SETTINGS_MODULE": "chain.settings",
    "PYTHONDONTWRITEBYTECODE": "1",
    "PYTHONPATH": str(Path(__file__).resolve().parent),
}


class Chain:
    """The processes of all places.  Each place has a directory of its own."""

    def __init__(self, directory, first_port):
        self.directory = directory
        self.first_port = first_port
        self.environ = {place: dict(ENVIRON) for place in PLACES}
        self.commands, self.processes, self.lines = {}, {}, {}
        self.is_stopped = False

    def stop(self, *_):
        """Only note a signal: an exception could lose a process that just starts."""
        self.is_stopped = True

    def port(self, place, kind):
        kinds = ["web", "node", "redis", "line"]
        return self.first_port + 3 * kinds.index(kind) + PLACES.index(place)

    def set_up(self):
        """Start everything, and return when it answers."""
        for place in PLACES:
            (self.directory / place).mkdir()
        self.start_office()
        for shop in SHOPS:
            self.start_shop(shop)
        for place in PLACES:
            self.environ[place]["SECRET_KEY"] = secrets.token_hex()
            self.run(place, "django-admin migrate --run-syncdb")
            self.wait_for(place, "node")
            queues = f"{place}:jobs,celery --beat" if place in SHOPS else "orders"
            options = "--pool solo --without-mingle --without-gossip --loglevel info"
            self.start(place, "worker", f"celery -A chain worker -Q {queues} {options}")
            port = self.port(place, "web")
            self.start(place, "web", f"django-admin runserver {port} --noreload")
        for place in PLACES:
            self.wait_for(place, "web")

    def start_office(self):
        node, redis = self.port("office", "node"), self.port("office", "redis")
        self.run("office", f"kvs init --redis-port {redis} 127.0.0.1:{node}")
        settings = f"kvs-cluster/127.0.0.1_{node}/node.env"
        self.start("office", "node", f"kvs serve --env-file {settings}")
        url = self.run("office", "kvs token --name app --rights read,write --url")
        self.environ["office"]["REDIS_URL"] = url.strip()

    def start_shop(self, shop):
        node, redis, line = (self.port(shop, one) for one in ("node", "redis", "line"))
        self.lines[shop] = Line(line, self.port("office", "node"))
        where = f"--office 127.0.0.1:{line} --dir ../{shop}"
        self.run("office", f"kvs link add {shop} {RULES} {where}")
        settings = self.directory / shop / "shop.env"
        settings.touch(mode=0o600)
        settings.write_text(
            f"KVS_LINK={shop}.link\n"
            f"KVS_SECRET={secrets.token_hex(32)}\n"
            f"KVS_REDIS_LISTEN=127.0.0.1:{redis}\n"
            f"IPPORT=127.0.0.1:{node}\n"
        )
        self.start(shop, "node", "kvs serve --env-file shop.env")
        self.environ[shop] |= {"SHOP": shop, "REDIS_URL": f"redis://127.0.0.1:{redis}"}

    def popen(self, place, command, **streams):
        program, *words = shlex.split(command)
        return subprocess.Popen(
            [sys.executable, "-m", MODULES[program], *words],
            cwd=self.directory / place,
            env=self.environ[place],
            stdin=subprocess.DEVNULL,
            start_new_session=True,  # So that kill() also ends its children.
            **streams,
        )

    def run(self, place, command):
        """Run a command to its end, and return its output."""
        print(f"{place}$ {command}")
        process = self.popen(place, command, stdout=subprocess.PIPE, text=True)
        output, _ = process.communicate()
        if self.is_stopped:
            sys.exit()
        if process.returncode:
            sys.exit(f"{output}This command has failed: {command}")
        return output

    def start(self, place, kind, command):
        print(f"{place}$ {command} &")
        self.commands[place, kind] = command
        with (self.directory / place / f"{kind}.log").open("a") as log:
            self.processes[place, kind] = self.popen(
                place, command, stdout=log, stderr=log
            )

    def wait_for(self, place, kind):
        while not (self.is_stopped or listens(self.port(place, kind))):
            if self.processes[place, kind].poll() is not None:
                sys.exit((self.directory / place / f"{kind}.log").read_text())
            time.sleep(0.1)

    def kill(self, place, kind):
        process = self.processes[place, kind]
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def restart_ended(self):
        """Do what systemd would do."""
        for (place, kind), command in self.commands.items():
            if self.processes[place, kind].poll() is not None:
                self.kill(place, kind)
                self.start(place, kind, command)

    def obey(self, words):
        match words:
            case ["cut", shop] if shop in SHOPS:
                self.lines[shop].cut()
            case ["mend", shop] if shop in SHOPS:
                self.lines[shop].mend()
            case ["kill", place, kind] if (place, kind) in self.commands:
                self.kill(place, kind)
                self.start(place, kind, self.commands[place, kind])
            case ["links"]:
                command = '. kvs-cluster/client.env; "$0" -m twisted_kvs link ls'
                shell = ["sh", "-c", command, sys.executable]
                subprocess.call(shell, cwd=self.directory / "office", env=ENVIRON)
            case _:
                print(HELP)


def listens(port):
    """Whether a program has this port."""
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


def serve(chain):
    """Start the chain, and carry out what the user types."""
    chain.set_up()
    print(f"\nLogs and data are in {chain.directory}")
    for place in PLACES:
        print(f"  {place:7} http://127.0.0.1:{chain.port(place, 'web')}/")
    print(HELP)
    keyboard = [sys.stdin.buffer.raw]
    while not chain.is_stopped:
        if select.select(keyboard, [], [], 1)[0]:
            if typed := keyboard[0].readline():
                chain.obey(typed.decode(errors="replace").split())
            else:
                keyboard = []
        chain.restart_ended()


def main():
    """Check the ports, run the chain, and remove it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8100, help="the first of 12 ports")
    first_port = parser.parse_args().port
    for port in range(first_port, first_port + 12):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except (OSError, OverflowError) as error:
            sys.exit(f"Cannot use port {port}; choose others with --port.  {error}")
    sys.stdout.reconfigure(line_buffering=True)
    with TemporaryDirectory(prefix="shops-") as directory:
        chain = Chain(Path(directory), first_port)
        for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
            signal.signal(number, chain.stop)
        try:
            serve(chain)
        finally:
            for place, kind in chain.processes:
                chain.kill(place, kind)


if __name__ == "__main__":
    main()
