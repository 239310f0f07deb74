"""Whatever ``kvs init`` accepts, each reader of its files takes in the same sense."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

from click.testing import CliRunner
from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cli.main import main
from twisted_kvs.core.keys.patterns import doubts, parse_patterns
from twisted_kvs.core.names import parse_name
from twisted_kvs.groups.processes.layout import check_names
from twisted_kvs.service.configuration.options import (
    Configuration,
    Options,
    directory_name,
)

DOCKER_LINE_BYTES_MAX = 64 * 1024 - 1
SIGNS = "'\"#$ ,\\;`=~%!&|(){}[]*?/-\n\t\r\xa0\xe4\u2028\u2019\u65e5\udcff"


def mostly(
    usual: st.SearchStrategy[Any], odd: st.SearchStrategy[Any]
) -> st.SearchStrategy[Any]:
    """Draw few odd values, since one of them can make the command refuse all."""
    return st.sampled_from([usual] * 15 + [odd]).flatmap(lambda chosen: chosen)


ODD = st.text(st.sampled_from(SIGNS + "ab3"), max_size=6)
HOSTS = mostly(
    st.sampled_from(["a", "B", "db_1.example", "10.0.0.1", "[fd00::1]", "[FD00:0::2]"]),
    ODD | st.sampled_from(["ipv6-fd00--1", ".".join(["x" * 62] * 4), "a.", "0.0.0.0"]),
)
PORTS = mostly(st.integers(1, 9000), st.integers(65500, 65536))
NODES = st.lists(st.tuples(HOSTS, st.none() | PORTS), max_size=3, unique=True)
SITES = mostly(st.sampled_from(["berlin", "eu-1.a_b", "..", "-"]), ODD)
SIGN = st.sampled_from(SIGNS[:-10] + "\xe4\u2019\u65e5")
PIECES = mostly(
    st.sampled_from(["a", "3/a", "*", "#", "`", "~", "%", "\xe4"])
    | SIGN.map("\\{}".format)
    | st.sampled_from("'\" $#").map("[{}]".format),
    ODD,
)
PATTERNS = st.lists(st.lists(PIECES, min_size=1, max_size=3).map("".join), max_size=2)
OPTIONS = st.fixed_dictionaries(
    {},
    optional={
        "replicas": mostly(st.integers(1, 20), st.integers(10**6, 10**20)),
        "groups": st.sampled_from([1, 2, 16]),
        "redis-port": st.just(0) | PORTS,
        "name": HOSTS,
    },
)
KEYS = st.dictionaries(
    st.sampled_from(["id-keys", "local-keys", "ordered-keys", "majority-keys"]),
    PATTERNS,
)
FOLDERS = ODD.map(lambda text: f"x{text.replace('/', '')}x")
PLAIN: dict[str, Any] = {
    "folder": "x",
    "calls": ([("a", None)], []),
    "site": None,
    "options": {},
    "keys": {},
}


def sourced(path: Path) -> dict[str, str]:
    """Return the variables that a shell reads in a file; systemd quotes as it does."""
    command = ["/bin/sh", "-c", 'set -a; . "$0"; /usr/bin/env -0', str(path)]
    output = subprocess.run(command, env={}, capture_output=True, check=True).stdout
    return dict(os.fsdecode(one).split("=", 1) for one in output.split(b"\0") if one)


def configuration(environ: dict[str, str], *arguments: str) -> Configuration:
    """Return what a node makes of an environment and a command line."""
    options = Options(environ)
    try:
        options.parseOptions(arguments)
    except SystemExit as error:
        raise AssertionError(error) from None
    return options.configuration


class ReadBackTests(SynchronousTestCase):
    """A first call founds a cluster, and a second one adds nodes."""

    def setUp(self) -> None:
        self.root = Path(self.mktemp()).absolute()
        self.addCleanup(os.chdir, os.getcwd())

    @given(
        folder=FOLDERS,
        calls=st.tuples(NODES.filter(bool), NODES),
        site=st.none() | SITES,
        options=OPTIONS,
        keys=KEYS,
    )
    @example(**PLAIN | {"folder": "x #$HOME'"})
    @example(**PLAIN | {"keys": {"id-keys": ["a\\'b", "c\\'"]}})
    @example(**PLAIN | {"keys": {"id-keys": ["a\\ "]}})
    @example(**PLAIN | {"keys": {"id-keys": ["a\\", "b"]}})
    @example(**PLAIN | {"keys": {"id-keys": [f"{n:x<999}" for n in range(70)]}})
    @example(**PLAIN | {"options": {"replicas": 10**7}})
    @example(**PLAIN | {"calls": ([("[fd00::1]", 1), ("ipv6-fd00--1", 1)], [])})
    @example(**PLAIN | {"calls": ([("[fd00::1]", 1)], [("ipv6-fd00--1", 1)])})
    @example(**PLAIN | {"calls": ([(".".join(["x" * 62] * 4), None)], [])})
    def test_same_meaning(
        self, folder: str, calls: Any, site: str | None, options: Any, keys: Any
    ) -> None:
        """A call writes what it was told, or refuses and writes nothing."""
        shutil.rmtree(self.root, ignore_errors=True)
        self.root.mkdir()
        os.chdir(self.root)
        top, accepted = self.root / folder, []
        flags = [f"--{name}={value}" for name, value in options.items()]
        flags += [f"--{name}={one}" for name in keys for one in keys[name]]
        for nodes in calls:
            texts = [f"{host}:{port}" if port else host for host, port in nodes]
            arguments = [text if site is None else f"{site}={text}" for text in texts]
            before = sorted(self.root.rglob("*"))
            result = CliRunner().invoke(
                main, ["init", f"--dir={top}", *flags, "--", *arguments]
            )
            if result.exit_code:
                self.assertEqual(result.exit_code, 2, (result.output, result.exception))
                self.assertEqual(sorted(self.root.rglob("*")), before)
                break
            if not all(re.fullmatch(r"[^,=\s]+", text) for text in texts):
                return  # It is a list of nodes, or has a site.
            ports = [port or 8080 for _, port in nodes]
            accepted.append(
                [parse_name(f"{h}:{p}") for (h, _), p in zip(nodes, ports, strict=True)]
            )
        everyone = {name for names in accepted for name in names}
        for name in everyone:
            node = self.read(top / directory_name(name) / "node.env")
            is_founder = name in accepted[0]
            self.assertEqual((node.me, node.settings.site), (name, site or ""))
            self.assertEqual([*node.first_view], accepted[0] if is_founder else [])
            self.assertLessEqual({*node.join}, everyone)
            if is_founder:
                self.assertEqual(node.replica_count, options.get("replicas", 3))
                self.assertEqual({*node.first_view, *node.join}, everyone)
            self.assertEqual(node.groups, options.get("groups", 1))
            if node.groups > 1:
                check_names([name, *node.first_view, *node.join], node.groups)
            self.assertEqual(node.redis_listen is None, options.get("redis-port") == 0)
            for option, texts in keys.items():
                meant = dict.fromkeys(p for text in texts for p in parse_patterns(text))
                found = getattr(node.settings, option.replace("-", "_"))
                self.assertEqual(found, tuple(meant))
        for path in top.glob("client*.env"):
            client = sourced(path)
            self.assertEqual(client["KVS_CA"], str(top / "ca.crt"))
            self.assertEqual({*client["KVS_NODE"].split(",")}, {*accepted[0]})

    def read(self, path: Path) -> Configuration:
        """Return a node's configuration, on which all readers of its file agree."""
        os.chdir(path.parent)
        node = configuration({}, "--env-file", str(path))
        settings = node.settings
        patterns = [one for setting in settings.patterns for one in setting]
        self.assertEqual(len(node.warnings), len([*doubts(patterns)]), node.warnings)
        lines = path.read_bytes().splitlines()
        self.assertLessEqual(max(map(len, lines)), DOCKER_LINE_BYTES_MAX)
        of_docker = dict(x.decode().split("=", 1) for x in lines if x[:1] != b"#")
        for environ in of_docker, sourced(path):
            other = configuration(environ)
            for field in Configuration.__slots__:
                if field != "secrets":
                    self.assertEqual(getattr(other, field), getattr(node, field))
        return node
