"""``kvs init``: what it writes, what it leaves alone, and what it refuses."""

from __future__ import annotations

import os
import re
import shutil
import ssl
import subprocess
import textwrap
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import parse_qs, urlsplit

import trustme
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from twisted.trial.unittest import SynchronousTestCase

from twisted_kvs.cli.admin.certificate_authority import (
    CA_LIFE,
    load_key,
    make_ca,
    make_key,
)
from twisted_kvs.cli.main import main
from twisted_kvs.client.connections import tls, twisted_tls
from twisted_kvs.core.auth.access_tokens import RIGHTS
from twisted_kvs.core.auth.client_tokens import decode_header
from twisted_kvs.core.errors import BadConfiguration, Unauthorized
from twisted_kvs.peers.sockets import certificates
from twisted_kvs.peers.sockets.certificates import Certificates
from twisted_kvs.service.auth_file import read_auth_file
from twisted_kvs.service.configuration.env_file import read_env_file
from twisted_kvs.service.configuration.options import Configuration, Options


class InitTests(SynchronousTestCase):
    """A directory whose name a shell would split."""

    def setUp(self) -> None:
        self.top = Path(self.mktemp(), "Ann's cluster").absolute()

    def init(self, *arguments: str, status: int = 0) -> str:
        """Run the command, and return what it prints."""
        result = CliRunner().invoke(main, ["init", "--dir", str(self.top), *arguments])
        self.assertEqual(result.exit_code, status, result.output)
        return result.output

    def files(self) -> dict[str, bytes]:
        """Return all files by their relative paths."""
        found = (path for path in self.top.rglob("*") if path.is_file())
        return {str(path.relative_to(self.top)): path.read_bytes() for path in found}

    def node(self, directory: str) -> Configuration:
        """Return what a node makes of its settings."""
        options = Options({})
        options.parseOptions(["--env-file", str(self.top / directory / "node.env")])
        self.assertEqual(options.configuration.warnings, ())
        return options.configuration

    def connect(self, directory: str, host: str) -> None:
        """Check a node's certificate for a host, as Python 3.13 does."""
        files = self.node(directory).tls
        assert files is not None and files.required
        client = ssl.create_default_context(cafile=self.top / "ca.crt")
        client.verify_flags |= ssl.VERIFY_X509_STRICT
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        asking = client.wrap_bio(down, up, server_hostname=host)
        answering = Certificates(files).server().wrap_bio(up, down, server_side=True)
        for end in (asking, answering):
            self.assertRaises(ssl.SSLWantReadError, end.do_handshake)
        asking.do_handshake()

    def assert_refused(self, words: str, *arguments: str) -> None:
        """Check that the command ends with one line, and has changed nothing."""
        before = self.files()
        [line] = self.init(*arguments, status=2).splitlines()
        self.assertIn(words, line)
        self.assertEqual(self.files(), before)

    def test_sites(self) -> None:
        """Each node gets its site, and the sites take turns in VIEW."""
        self.assertNotIn("resembles", self.init("berlin=a,b,c", "paris=d", "paris=e"))
        node = self.node("e_8080")
        self.assertEqual(node.settings.site, "paris")
        self.assertEqual("".join(name[0] for name in node.first_view), "adbec")
        self.assertIn("nothing written", self.init("a", "paris=d"))
        self.assertIn("resembles paris", self.init("pariss=f"))

    def test_added_patterns(self) -> None:
        """Old and new nodes get them, and keep what the operator has added."""
        self.init("a")
        with (self.top / "a_8080/node.env").open("a") as file:
            file.write("KVS_MAJORITY_KEYS=lock:*\n")
        self.assertIn("restart the nodes", self.init("--majority-keys=docket:*", "b"))
        self.assertIn("nothing written", self.init("--majority-keys=docket:*"))
        (self.top / "a_8080/node.env").chmod(0o600)
        self.init("--id-keys=my:*:id")
        self.init("c")
        self.assertEqual((self.top / "a_8080/node.env").stat().st_mode & 0o777, 0o600)
        first = self.node("a_8080")
        self.assertEqual(first.settings.id_keys, ("my:*:id",))
        self.assertEqual(first.settings.majority_keys, ("lock:*", "docket:*"))
        self.assertEqual(first.join, ("b:8080", "c:8080"))
        for name in "b_8080", "c_8080":
            self.assertEqual(self.node(name).settings.majority_keys, ("docket:*",))

    def test_space_in_a_list(self) -> None:
        """The rest of an option's list never becomes a node."""
        for typed in (
            *("--id-keys n, m", "--ordered-keys n ,m", "--majority-keys n\\,, m"),
        ):
            self.assertIn("without spaces", self.init(*typed.split(), "a", status=2))
        self.assertFalse(self.top.exists())
        self.init("--id-keys=n\\,", "x=a,gitea", "y=rq")
        self.assertEqual(self.node("gitea_8080").settings.id_keys, ("n\\,",))

    def test_url(self) -> None:
        """
        The printed Redis URL names the balancer if one is needed, the CA, and a token
        without the right ``admin``.
        """
        for arguments, address in (
            (["a", "b"], "127.0.0.1:6378"),
            (["[fd00::1]"], "[fd00::1]:6379"),
            (["a", "b", "--groups=2"], "a:6379"),
        ):
            self.setUp()
            printed = self.init(*arguments)
            [url] = map(urlsplit, re.findall(r"rediss:\S+", printed))
            self.assertEqual(url.netloc.partition("@")[2], address)
            self.assertEqual("haproxy -f" in printed, url.port == 6378)
            [ca] = parse_qs(url.query)["ssl_ca_certs"]
            self.assertEqual(Path(ca), self.top / "ca.crt")
            secrets = read_auth_file(str(self.top / "auth"))[:1]
            token = decode_header(f"Bearer {url.password}".encode(), secrets)
            self.assertEqual(token.rights, {"read", "write"})
            end = datetime.fromtimestamp(token.expires_s, UTC).date()
            self.assertIn(f"expires on {end}", printed)
        self.setUp()
        self.assertNotIn("rediss", self.init("a", "--redis-port=0"))

    def test_announced_name(self) -> None:
        """As a Sentinel, a node names the host that its certificate has."""
        self.init("a", "10.0.0.1")
        self.assertEqual(self.node("a_8080").redis_announce, "a:6379")
        self.assertIsNone(self.node("10.0.0.1_8080").redis_announce)

    def test_balancers(self) -> None:
        """Each site's file for HAProxy names only its nodes, with both their ports."""
        self.init("berlin=a,b", "paris=c:9000,[fd00::1]")
        config = (self.top / "haproxy-paris.cfg").read_text()
        self.assertEqual(
            re.findall(r"^ +server primary-\d (.*\d)", config, re.MULTILINE),
            ["[fd00::1]:6379 port 8080", "ipv4@c:6379 port 9000"],
        )

    def test_balancer_follows_the_nodes(self) -> None:
        """HAProxy's file lists the present nodes, unless its first line was removed."""
        path = self.top / "haproxy.cfg"
        self.init("a")
        self.init("b")
        self.assertIn("b:6379", path.read_text())
        shutil.rmtree(self.top / "a_8080")
        self.init("--start-over")
        self.assertNotIn("a:6379", path.read_text())
        path.write_text(edited := path.read_text().partition("\n")[2])
        self.init("c")
        self.assertEqual(path.read_text(), edited)

    def test_client_files(self) -> None:
        """Each site has a file with only its nodes, and without a token."""
        printed = self.init("berlin=a,b", "paris=c,c:9000")
        self.assertIn(str(self.top / "client-paris.env"), printed)
        settings = read_env_file(str(self.top / "client-paris.env"))
        self.assertEqual(settings.keys(), {"KVS_NODE", "KVS_CA", "REDIS_NODES"})
        self.assertEqual(settings["KVS_NODE"], "c:8080,c:9000")
        self.assertEqual(settings["REDIS_NODES"], "c:6379,c:6380")
        (self.top / "client-berlin.env").unlink()
        self.init("berlin=e", "rome=f")
        self.assertIn(b"=a:8080,b:8080,e:8080\n", self.files()["client-berlin.env"])
        self.assertIn(b"=f:8080\n", self.files()["client-rome.env"])

    def test_roles(self) -> None:
        """The command names the replicas, and the sites that have only one."""
        printed = " ".join(self.init("--replicas=3", "berlin=a,b", "paris=c,d").split())
        self.assertIn(
            "b:8080 replica berlin c:8080 replica paris d:8080 proxy", printed
        )
        self.assertRegex(printed, "One replica only: paris. .* --replicas 4")

    def test_two_replicas_at_each_site(self) -> None:
        """
        By default, each site with enough nodes gets two replicas.  A later call never
        changes K.
        """
        printed = self.init("north=c", "office=a,b,e", "south=d")
        self.assertEqual(re.findall(r"(\w):8080 +proxy", printed), ["e"])
        self.assertIn("One replica only: north, south.", printed)
        before = self.node("a_8080")
        self.init("north=c,f", "office=a,b,e", "south=d")
        self.init("--start-over")
        self.assertEqual(self.node("a_8080").replica_count, before.replica_count)

    def test_advice_can_be_followed(self) -> None:
        """Two nodes at each site are advised only if a cluster can have so many."""
        shops = [f"shop{n}=a{n}" for n in range(7)]
        for more in ["office=x,y,z"], ["office=x,y", "kiosk=z"]:
            self.assertNotIn("--replicas", self.init(*more, *shops))
            self.setUp()
        self.assertIn("--replicas 16", self.init("office=x,y", *shops))
        self.setUp()
        pairs = [f"{shop},b{n}" for n, shop in enumerate(shops)]
        self.assertNotIn("only:", self.init("--replicas=16", "office=x,y", *pairs))

    def test_start_over(self) -> None:
        """A new cluster has the present nodes, a new secret, and all other settings."""
        self.init("--replicas=3", "berlin=a,a:9000", "paris=c,d")
        self.init("paris=e")
        shutil.rmtree(self.top / "d_8080")
        path = self.top / "a_9000/node.env"
        path.write_text(path.read_text().replace("K=3", "K=4") + "KVS_DRAIN_S=7")
        before = self.files()
        self.assertIn("e:8080  replica  paris", self.init("--start-over"))
        after, founders = self.files(), ("a:8080", "c:8080", "a:9000", "e:8080")
        changed = {Path(name).name for name in after if after[name] != before[name]}
        self.assertEqual(
            changed, {"cluster.json", "haproxy-paris.cfg", "node.env", "secret"}
        )
        for name in founders:
            directory = name.replace(":", "_")
            node = self.node(directory)
            self.assertEqual(
                (tuple(node.first_view), node.replica_count), (founders, 4)
            )
            self.assertFalse(node.join)
            self.assertEqual(after[f"{directory}/secret"], after["secret"])
        for line in "KVS_SITE=berlin", "KVS_REDIS_LISTEN=6380", "KVS_DRAIN_S=7":
            self.assertIn(line, path.read_text().splitlines())

    def test_founders_get_seeds(self) -> None:
        """
        A founder's ``KVS_JOIN`` follows the added nodes, and its other lines stay.
        """
        self.init("a", "b")
        self.assertEqual(self.node("a_8080").join, ())
        path = self.top / "a_8080/node.env"
        path.write_bytes(before := path.read_bytes() + b"# B\xfcro\nKVS_DRAIN_S=7\n")
        said = self.init("a", "c")
        self.assertIn(f"\n  {path}\n", said.partition("need no restart")[2])
        self.assertEqual(said.count(" serve "), 1)
        self.assertEqual(path.read_bytes(), before + b"KVS_JOIN=b:8080,c:8080\n")
        self.assertIn("nothing written", self.init("c"))
        for directory in "b_8080", "c_8080":
            shutil.rmtree(self.top / directory)
        self.init("b", "d")
        self.assertEqual(self.node("a_8080").join, ("b:8080", "d:8080"))
        self.assertEqual(self.node("b_8080").join, ("a:8080", "d:8080"))
        self.init("--start-over")
        self.assertEqual(self.node("a_8080").join, ())

    def test_too_many_nodes(self) -> None:
        """The limit also holds for a later call, which can still replace a node."""
        nodes = [f"n{number}" for number in range(17)]
        self.assert_refused("got 17 nodes in all, expected at most 16", *nodes)
        self.init(*nodes[:16])
        self.assert_refused("got 17 nodes", nodes[0], nodes[16])
        shutil.rmtree(self.top / "n0_8080")
        self.init(nodes[16])

    def test_setting_twice(self) -> None:
        """The command warns, also of the files that only a shell or systemd reads."""
        self.init("berlin=a")
        for name, setting in (
            ("a_8080/node.env", "K"),
            ("client.env", "KVS_TOKEN"),
            ("client-berlin.env", "REDIS_NODES"),
        ):
            path = self.top / name
            path.write_text(f"{setting}=1\n{path.read_text()}")
            self.assertIn(f"ignoring {setting} in line 1 of {path}", self.init("a"))

    def test_nothing_to_start_over(self) -> None:
        """Without the directory of a node, no secret is replaced."""
        self.assert_refused("cluster.json is missing", "--start-over")
        self.init("a")
        self.assertIn("takes no NODE", self.init("--start-over", "b", status=2))
        shutil.rmtree(self.top / "a_8080")
        self.assert_refused("no directory of a node", "--start-over")

    def test_key_patterns(self) -> None:
        """All nodes get them, also later ones; a malformed one is refused."""
        self.assertIn("a ] for each [", self.init("a", "--id-keys", "[a", status=2))
        ordered = "--ordered-keys", "bull:*", "--ordered-keys", r"3/*,a\,b"
        self.init("a", "--id-keys", "bull:*:id", *ordered, "--majority-keys", "4/*")
        self.init("--local-keys", "cache:*", "--exempt-keys", "docket:*")
        self.init("b")
        settings = self.node("b_8080").settings
        self.assertEqual(settings.id_keys, ("bull:*:id",))
        self.assertEqual(settings.majority_keys, ("4/*",))
        self.assertEqual(settings.local_keys, ("cache:*",))
        self.assertEqual(settings.exempt_keys, ("docket:*",))
        self.assertEqual(settings.ordered_keys, ("bull:*", "3/*", r"a\,b"))

    def test_bad_sites(self) -> None:
        """A site that is missing, malformed or changed is refused."""
        self.init("berlin=a")
        self.assert_refused("expected SITE=b:8080", "b")
        self.assert_refused("expected the name of a site", "=b")
        self.assert_refused("expected the name of a site", "x=b,y=c")
        self.assert_refused("expected", "paris=")
        self.assert_refused("two sites for b:8080", "x=b", "y=b")
        self.assert_refused("does not have KVS_SITE=paris", "paris=a")

    def test_groups(self) -> None:
        """Nodes of one host get ports that do not overlap, also in a later call."""
        said = self.init("db:6380", "db:8080", "--groups=4")
        said += self.init("db:9000")
        for line in (
            "db:6380: 6380 to 6384 for nodes and HTTP clients, 6385 to 6388 for Redis",
            "db:8080: 8080 to 8084 for nodes and HTTP clients, 6389 to 6392 for Redis",
            "db:9000: 9000 to 9004 for nodes and HTTP clients, 6393 to 6396 for Redis",
        ):
            self.assertIn(line, said)
        later = self.node("db_9000")
        self.assertEqual((later.groups, later.redis_listen), (4, "6393"))
        self.assert_refused("at least 5 apart", "db:9004")
        self.assert_refused("another value for 'groups'", "other", "--groups=8")

    def test_no_room_for_groups(self) -> None:
        """Ports above 65535 are refused before anything is written."""
        self.assert_refused("at most 65535", "db:65534", "--groups=2")
        self.assert_refused("no Redis port", "db", "--groups=2", "--redis-port=65535")

    def test_nodes(self) -> None:
        """All have the same view and secrets, and a certificate for their own names."""
        self.init("10.0.0.1,DB.example", "[fd00::1]", "--name=lb", "--name=fd00::2")
        view = "10.0.0.1:8080", "db.example:8080", "[fd00::1]:8080"
        directories = "10.0.0.1_8080", "db.example_8080", "ipv6-fd00--1_8080"
        secrets = set()
        for name, directory in zip(view, directories, strict=True):
            node = self.node(directory)
            self.assertEqual((node.me, node.first_view), (name, view))
            self.assertEqual((node.replica_count, node.redis_listen), (3, "6379"))
            self.assertFalse(node.secrets.accepts_default)
            secrets.add((node.secrets.peer_keys, read_auth_file(node.auth_file or "")))
            for host in (name[:-5].strip("[]"), "lb", "fd00::2", "localhost"):
                self.connect(directory, host)
        self.assertEqual(len(secrets), 1)
        self.assertNotEqual(self.files()["secret"], self.files()["auth"])
        with self.assertRaises(ssl.SSLCertVerificationError):
            self.connect(directories[0], "db.example")

    def test_settings_have_one_meaning(self) -> None:
        """Docker, systemd and a shell read each line of a node's file alike."""
        self.init("a", "[fd00::1]")
        self.init("b")
        for path in self.top.glob("*/node.env"):
            for line in path.read_text().splitlines():
                self.assertRegex(line, r"^(#[^\\]*|[A-Z_]+=[][\w.:,-]+)$")

    def test_modes(self) -> None:
        """Only the owner can read a secret, whatever the umask."""
        self.addCleanup(os.umask, os.umask(0))
        self.init("a")
        modes = {
            name: (self.top / name).stat().st_mode & 0o777 for name in self.files()
        }
        public = {name for name, mode in modes.items() if mode != 0o600}
        of_node = {"a_8080/ca.crt", "a_8080/node.crt", "a_8080/node.env"}
        of_cluster = {".gitignore", "ca.crt", "cluster.json", "haproxy.cfg"}
        self.assertEqual(public, of_cluster | of_node)
        self.assertEqual(set(modes.values()), {0o600, 0o644})
        self.assertEqual(self.top.stat().st_mode & 0o777, 0o700)

    def test_client(self) -> None:
        """The command that it prints gives a shell the nodes, the CA and a token."""
        printed = self.init("a", "b:1").splitlines()
        [command] = [line for line in printed if line.startswith("  . ")]
        script = f"{command} && printenv KVS_NODE KVS_CA KVS_TOKEN"
        nodes, ca, token = subprocess.check_output(["sh", "-c", script]).splitlines()
        self.assertEqual((nodes, ca), (b"a:8080,b:1", bytes(self.top / "ca.crt")))
        signing = read_auth_file(str(self.top / "a_8080/auth"))
        rights = decode_header(b"Bearer " + token, secrets=signing).rights
        self.assertEqual(rights, frozenset(RIGHTS))

    def test_one_more_node(self) -> None:
        """
        A node that is added later joins with the options of the first call, and the
        founders get seeds.
        """
        self.init("a:7000", "a:7002", "--redis-port=7000", "--name=lb", "--replicas=2")
        before = self.files()
        self.assertIn("nothing written", self.init("a:7000", "--replicas=2"))
        printed = self.init("a:7000", "a:7002", "a:1")
        self.assertEqual(printed.count("kvs serve"), 1)
        added = self.files().items() - before.items()
        others = {name for name, _ in added if not name.startswith("a_1/")}
        self.assertEqual(others, {"a_7000/node.env", "a_7002/node.env", "haproxy.cfg"})
        new = self.node("a_1")
        self.assertEqual((new.first_view, new.join), ((), ("a:7000", "a:7002")))
        self.assertIsNone(new.replica_count)
        ports = [self.node(f"a_{port}").redis_listen for port in (7000, 7002, 1)]
        self.assertEqual(ports, ["7001", "7003", "7004"])
        self.connect("a_1", "lb")
        self.init("b")
        self.assertIn("a:1", self.node("b_8080").join)

    def test_no_redis_port(self) -> None:
        """With the port 0, no node opens one."""
        self.init("a", "--redis-port=0")
        self.init("b")
        self.assertIsNone(self.node("b_8080").redis_listen)

    def test_deleted_files(self) -> None:
        """
        Deleted files are made anew.  A certificate keeps its key, and a founder keeps
        its view.
        """
        self.init("a", "b")
        before = self.files()
        for name in ("node.crt", "node.env", "secret"):
            (self.top / "a_8080" / name).unlink()
        self.init("a")
        changed = {name for name, _ in self.files().items() ^ before.items()}
        self.assertEqual(changed, {"a_8080/node.crt"})
        self.connect("a_8080", "a")

    def test_files_of_the_operator(self) -> None:
        """A secret and a CA that are there before the first call are used."""
        self.top.mkdir(parents=True)
        own = trustme.CA(key_type=trustme.KeyType.RSA)
        (self.top / "secret").write_text("mine\n")
        (self.top / "ca.key").write_bytes(own.private_key_pem.bytes())
        both = trustme.CA().cert_pem.bytes() + own.cert_pem.bytes()
        (self.top / "ca.crt").write_bytes(both)
        self.init("a")
        self.assertEqual(self.files()["a_8080/secret"], b"mine\n")
        self.connect("a_8080", "a")

    def test_directory_for_a_restore(self) -> None:
        """
        A directory that has only the auth file is protected like a new one.  A
        directory with unrelated files keeps its mode.
        """
        self.top.mkdir(0o755, parents=True)
        (self.top / "auth").write_text("a" * 32)
        self.init("a")
        self.assertEqual(self.files()[".gitignore"], b"*\n")
        modes = [path.stat().st_mode & 0o777 for path in (self.top, self.top / "auth")]
        self.assertEqual(modes, [0o700, 0o600])
        self.top = self.top.parent
        self.top.chmod(0o755)
        self.init("a")
        self.assertNotIn(".gitignore", self.files())
        self.assertEqual(self.top.stat().st_mode & 0o777, 0o755)

    def make_own_ca(self, *extensions: x509.ExtensionType) -> None:
        """Provide a CA with an unusual key identifier, and these extensions."""
        self.top.mkdir(parents=True)
        (self.top / "ca.key").write_bytes(pem := make_key())
        key = load_key(pem)
        usual = x509.load_pem_x509_certificate(make_ca(key, datetime.now(UTC)))
        own = x509.CertificateBuilder(
            *(usual.issuer, usual.subject, key.public_key(), 1),
            *(usual.not_valid_before_utc, usual.not_valid_after_utc),
        ).add_extension(x509.SubjectKeyIdentifier(b"k" * 20), critical=False)
        for one in (*(x.value for x in usual.extensions if x.critical), *extensions):
            own = own.add_extension(one, critical=True)
        signed = own.sign(key, hashes.SHA256())
        (self.top / "ca.crt").write_bytes(
            signed.public_bytes(serialization.Encoding.PEM)
        )

    def test_ca_for_some_names(self) -> None:
        """Certificates have only names that the CA allows; other nodes are refused."""
        self.make_own_ca(x509.NameConstraints([x509.DNSName(".corp.example")], None))
        self.assert_refused("permitted subtree violation", "a")
        self.init("a.corp.example")
        self.connect("a.corp.example_8080", "a.corp.example")

    def test_key_identifier_of_the_ca(self) -> None:
        """A CA may have derived it in another way than by SHA-1."""
        self.make_own_ca()
        self.init("a")
        self.connect("a_8080", "a")

    def test_files_as_people_save_them(self) -> None:
        """The command, nodes and clients read PEM from PowerShell, and from YAML."""
        self.init("a")
        clean = {name: content.decode() for name, content in self.files().items()}
        for number, save in enumerate(
            (
                lambda text: text.replace("\n", "\r\n").encode("utf-16"),
                lambda text: textwrap.indent(text, "    ").encode(),
                lambda text: text.replace("\n", "\r").encode("utf-8-sig"),
            )
        ):
            for name, text in clean.items():
                (self.top / name).write_bytes(save(text))
            self.assertNotIn("kvs: ", self.init(f"a:{number + 1}", "--update-copies"))
            for directory in ("a_8080", f"a_{number + 1}"):
                files = self.node(directory).tls
                assert files is not None
                self.assertGreater(Certificates(files).expires(), 0)
            ca = str(self.top / "ca.crt")
            self.assertEqual(len(tls.tls_context(ca).get_ca_certs()), 1)
            twisted_tls.tls_options(ca, "a")

    def test_a_python_without_files_in_memory(self) -> None:
        """
        PEM files are also read without ``os.memfd_create``, which the Pythons of macOS
        and of uv lack.
        """
        self.patch(certificates, "os", SimpleNamespace(path=os.path, stat=os.stat))
        self.test_files_as_people_save_them()

    def operator(self) -> bytes:
        """Return the header with the token of ``client.env``."""
        settings = read_env_file(str(self.top / "client.env"))
        return f"Bearer {settings['KVS_TOKEN']}".encode()

    def test_operator_has_a_line(self) -> None:
        """Revoking the applications does not lock out the operator, nor the reverse."""
        self.init("a")
        auth = self.top / "auth"
        applications, operator = read_auth_file(str(auth))
        self.assertRaises(Unauthorized, decode_header, self.operator(), [applications])
        self.assertEqual(decode_header(self.operator(), [operator]).name, "operator")
        auth.write_bytes(auth.read_bytes().replace(operator, b"n" * 32) + b"p" * 32)
        self.assertIn("client.env is revoked", self.init("--update-copies"))
        (self.top / "client.env").unlink()
        self.assertNotIn("revoked", self.init("--update-copies"))
        self.assertEqual(decode_header(self.operator(), [b"n" * 32]).name, "operator")

    def test_outdated_copies(self) -> None:
        """Outdated copies of the auth file are named, and replaced only on request."""
        self.init("a", "b")
        auth = self.top / "auth"
        auth.write_bytes(auth.read_bytes().replace(b"\n", b"\n# ", 1))
        before = self.files()
        said = self.init("a")
        self.assertEqual(self.files(), before)
        self.assertRegex(said, "(?s)a_8080/auth differs.*b_8080/auth differs.*-copies")
        self.assertNotIn("has all files", said)
        self.assertIn("Copy the new files", self.init("--update-copies"))
        renewed = dict.fromkeys(["a_8080/auth", "b_8080/auth"], before["auth"])
        self.assertEqual(self.files(), before | renewed)
        self.assertEqual((self.top / "b_8080/auth").stat().st_mode & 0o777, 0o600)
        self.assertNotIn("differs", self.init("a"))
        auth.write_text("short")
        self.assert_refused("auth: got a bad secret in line 1", "--update-copies")

    def test_nothing_to_update(self) -> None:
        """Without a cluster in the directory, a node must be named."""
        self.assert_refused("cluster.json is missing", "--update-copies")
        self.assertIn("Missing argument", self.init(status=2))

    def test_redis_port_of_a_replacement(self) -> None:
        """A new node does not get the port of a founder whose directory was deleted."""
        self.init("a:1", "a:2")
        shutil.rmtree(self.top / "a_2")
        self.init("a:3")
        self.assertEqual(self.node("a_3").redis_listen, "6381")

    def test_bad_arguments(self) -> None:
        """The message names the mistake, and not even the directory is made."""
        for words, *arguments in (
            ("a:8080 twice", "a", "A:8080"),
            ("all addresses", "0.0.0.0"),
            ("'https://a:1'", "https://a:1"),
            ("in brackets", "fd00::1"),
            ("'../a:8080'", "../a"),
            ("got ''", ","),
            ("--dir is empty", "a", "--dir="),
            ("a:8080 cannot reach 127.0.0.1:8080", "a", "127.0.0.1"),
            ("without a port", "a", "--name=lb:443"),
            ("no Redis port is left", "a:1", "a:2", "--redis-port=65535"),
        ):
            self.assert_refused(words, *arguments)
            self.assertFalse(self.top.exists())

    def test_no_second_cluster(self) -> None:
        """Without the plan or the secret of the first call, no node is added."""
        self.init("localhost:7001", "127.0.0.1:7002")
        ports = {
            self.node(d).redis_listen for d in ("localhost_7001", "127.0.0.1_7002")
        }
        self.assertEqual(len(ports), 2)
        (self.top / "secret").write_text("\n")
        self.assert_refused("secret is empty", "127.0.0.1:7003")
        (self.top / "cluster.json").unlink()
        self.assert_refused("cluster.json is missing", "127.0.0.1:7003")

    def test_a_setting_in_lower_case(self) -> None:
        """Such a setting is refused: a node that ignored it could be open to anyone."""
        self.init("10.0.0.1")
        path = self.top / "10.0.0.1_8080/node.env"
        path.write_text(path.read_text().replace("KVS_AUTH_FILE", "kvs_auth_file"))
        with self.assertRaisesRegex(BadConfiguration, "expected KVS_AUTH_FILE"):
            read_env_file(str(path))

    def test_damaged_directory(self) -> None:
        """No node gets files with which it could not talk to the others."""
        self.init("a")
        self.assert_refused("another value for 'replicas'", "b", "--replicas=5")
        good = self.files()
        long_ago = datetime.now(UTC) - CA_LIFE - timedelta(days=1)
        for name, content, words in (
            ("secret", None, "secret is missing"),
            ("ca.crt", None, "ca.crt is missing"),
            ("ca.key", None, "ca.key is missing"),
            ("a_8080/node.key", None, "delete node.crt"),
            ("ca.key", b"x", "ca.key: expected an EC or RSA key"),
            ("ca.key", good["a_8080/node.key"], "ca.crt: expected the CA's"),
            ("ca.crt", make_ca(load_key(good["ca.key"]), long_ago), "has expired"),
            ("cluster.json", b"{", "cluster.json: "),
            ("cluster.json", b'{"view": ["a"]}', "cluster.json: got 'a'"),
            ("cluster.json", b"\xff", "cluster.json: "),
        ):
            path = self.top / name
            path.unlink()
            if content is not None:
                path.write_bytes(content)
            self.assert_refused(words, "a", "b")
            path.write_bytes(good[name])
