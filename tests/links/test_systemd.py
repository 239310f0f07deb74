"""A shop under a real systemd, with all protections of ``deploy/kvs.service``."""

from __future__ import annotations

import json
import re
from pathlib import Path

from tests.containers.docker import OURS, PREFIX, DockerFailed, docker
from tests.containers.harness import ContainerCase
from tests.support.pages import read_commands
from tests.support.sources import PROJECT

from .clusters import RULES, kvs, read_variables, until

SYSTEMD_IMAGE = "kvs-systemd"
"""``.ci/run links`` builds it from ``tests/containers/systemd.Dockerfile``."""
OFFICE = "head_office"
"""A name as Compose gives it to a service."""
SHOP = f"{PREFIX}-shop"
FOR_SYSTEMD = (
    *("--cap-add=SYS_ADMIN", "--security-opt=apparmor=unconfined", "--tty"),
    *("--cgroupns=private", "--tmpfs=/sys/fs/cgroup", "--tmpfs=/run"),
    "--env=container=docker",
)
"""Lets systemd mount its own cgroups, and the sandbox of a unit."""


def in_shop(script: str) -> str:
    """Run commands as root on the shop's machine; raise ``OSError`` if one fails."""
    try:
        return docker("exec", SHOP, "sh", "-ec", f"PATH=/opt/kvs/bin:$PATH\n{script}")
    except DockerFailed as error:
        raise OSError(error) from None


class SystemdTests(ContainerCase):
    """Head office is a container with the files of ``kvs init``, so it has TLS."""

    def setUp(self) -> None:
        super().setUp()
        self.files = Path(self.mktemp()).absolute()
        kvs(f"init --dir {self.files} {OFFICE}")
        own = self.files / f"{OFFICE}_8080"
        for path in own.iterdir():
            path.chmod(0o644)  # The node has a user of its own.
        self.office = self.container(
            *(f"--network-alias={OFFICE}", f"--volume={own}:/etc/kvs:ro"),
            *("--workdir=/etc/kvs", f"--env-file={own}/node.env"),
            ip=self.ips[0],
        )
        self.office.run()
        network = f"--net={self.network}"
        docker("run", "-d", "--name", SHOP, *OURS, network, *FOR_SYSTEMD, SYSTEMD_IMAGE)
        until("systemd runs", lambda: in_shop("systemctl is-system-running"))

    def at_office(self, *words: str) -> str:
        token = read_variables(self.files / "client.env")["KVS_TOKEN"]
        settings = f"KVS_TOKEN={token}", "KVS_CA=ca.crt", f"KVS_NODE={OFFICE}:8080"
        try:
            return self.office.within("env", *settings, "kvs", *words)
        except DockerFailed as error:
            raise OSError(error) from None

    def install_shop(self) -> None:
        """Type the guide's commands, after ``pip install``."""
        (etc := self.files / "shop").mkdir()
        kvs(f"link add shop37 {RULES} --auth-file {self.files}/auth --dir {etc}")
        (etc / "node.env").write_text(
            f"KVS_LINK=shop37.link\nKVS_SECRET={'5' * 64}\n"
            "KVS_REDIS_LISTEN=localhost:6379\n"
        )
        docker("cp", str(etc), f"{SHOP}:/etc/kvs")
        blocks = read_commands(PROJECT / "docs/guide/production.md")
        [block] = [one for one in blocks if "useradd" in one.text]
        in_shop(block.text.partition("pip install .\n")[2])

    def assert_is_sandboxed(self) -> None:
        """In a container, systemd skips a protection that it cannot set up."""
        unit = (PROJECT / "deploy/kvs.service").read_text("utf-8")
        self.assertIn(unit.strip(), in_shop("systemctl cat kvs"))
        self.assertNotRegex(
            in_shop("journalctl -u kvs"), "(?i)ignoring|proceeding without|Traceback"
        )
        process = f"/proc/{in_shop('systemctl show -P MainPID kvs')}"
        status = in_shop(f"cat {process}/status /proc/1/status")
        own, of_docker = map(int, re.findall(r"Seccomp_filters:\s(\d+)", status))
        self.assertGreater(own, of_docker)
        self.assertRegex(in_shop(f"cat {process}/mountinfo"), r"(?m)^(\S+ ){4}/ ro,")

    def test_a_shop_that_is_installed_as_the_guide_says_is_live(self) -> None:
        self.install_shop()

        def is_live() -> bool:
            links = json.loads(in_shop("kvs status --json")).get("links", [])
            if [one["state"] for one in links] != ["live"]:
                raise OSError(links, in_shop("journalctl -u kvs -n 20"))
            return True

        until("the link is live", is_live)
        self.assert_is_sandboxed()
        self.at_office("put", "price:tea", "3")
        in_shop("kvs put sale:tea 1")
        until("the price arrives", lambda: in_shop("kvs get price:tea") == "3")
        until(
            "the sale arrives", lambda: self.at_office("get", "shop37:sale:tea") == "1"
        )
