"""Machines with groups as real processes."""

from __future__ import annotations

from pathlib import Path

from .asking import ask
from .harness import START_S, NodeProcess, ProcessCase, free_names, wait_until


def own_port(name: str, group: int) -> str:
    """Return the address of one group of a machine."""
    host, port = name.split(":")
    return f"{host}:{int(port) + 1 + group}"


def redis_port(name: str) -> int:
    """Return the Redis port of group 0 of a machine of ``MachinesCase``."""
    return int(name.split(":")[1]) + 20


def children(machine: NodeProcess) -> list[int]:
    """Return the ids of the processes of its groups, in their order; Linux only."""
    listed = Path(f"/proc/{machine.pid}/task/{machine.pid}/children").read_text()
    return [int(pid) for pid in listed.split()]


def wait_ready(*machines: NodeProcess) -> None:
    """Wait until all groups of these machines are ready."""

    def are_ready() -> bool:
        return all(
            ask(one.at, "GET", "/health/ready").status == 200 for one in machines
        )

    for machine in machines:
        machine.ready()
    wait_until("the machines are ready", are_ready, START_S)


class RealMachinesCase(ProcessCase):
    """A test with machines on loopback."""

    def machine(self, name: str, groups: int, **settings: str) -> NodeProcess:
        """Prepare a machine with Redis ports."""
        given = {"KVS_REDIS_LISTEN": str(redis_port(name)), **settings}
        return self.node(name, KVS_GROUPS=str(groups), **given)  # type: ignore[arg-type] # only settings

    def machines(
        self, size: int, groups: int, k: int, **settings: str
    ) -> list[NodeProcess]:
        """Start machines that know each other; return when all are ready."""
        names = free_names(size)
        settings = {"K": str(k), "VIEW": ",".join(names), **settings}
        machines = [self.machine(name, groups, **settings) for name in names]
        for machine in machines:
            machine.start()
        wait_ready(*machines)
        return machines
