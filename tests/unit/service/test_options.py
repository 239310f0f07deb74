"""What an operator can say to a node, and what is wrong with it."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path

import click
from twisted.python import usage
from twisted.trial.unittest import SynchronousTestCase

from tests.support.service.command_lines import parsed
from twisted_kvs.cli.main import main
from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.core.settings import MIB, Settings
from twisted_kvs.service.configuration.options import (
    Configuration,
    Options,
    directory_name,
)
from twisted_kvs.service.configuration.variables import DRAIN_DEFAULT_S
from twisted_kvs.service.log.formats import LogStyle

VIEW = "10.0.0.21:8080,10.0.0.22:8080"
CLUSTER = {"K": "2", "VIEW": VIEW, "IPPORT": "10.0.0.22:8080"}


class Defaults(SynchronousTestCase):
    """Nothing has to be configured."""

    def test_a_node_without_configuration_is_alone_on_loopback(self) -> None:
        """Without options and variables a node is 127.0.0.1:8080 and has no view."""
        configuration = parsed()
        self.assertEqual(configuration.me, "127.0.0.1:8080")
        self.assertIsNone(configuration.replica_count)
        self.assertEqual(configuration.first_view, ())
        self.assertIsNone(configuration.listen)
        self.assertEqual(
            configuration.directory, os.path.abspath("kvs-data/127.0.0.1_8080")
        )
        self.assertTrue(configuration.secrets.is_default)
        self.assertEqual(configuration.settings, Settings())


class EveryOption(SynchronousTestCase):
    """Each option can be given on the command line and in the environment."""

    def both(self, option: str, variable: str, text: str) -> list[Configuration]:
        """Give one text both ways, and as an option against another in a variable."""
        return [
            parsed(option, text),
            parsed(f"{option}={text}"),
            parsed(**{variable: text}),
            parsed(option, text, **{variable: "wrong on purpose"}),
        ]

    def test_replicas(self) -> None:
        """K is the number of replicas wanted; a node alone may have it, too."""
        for configuration in self.both("--replicas", "K", "5"):
            self.assertEqual(configuration.replica_count, 5)

    def test_values_from_files(self) -> None:
        """Quotes and line ends that no shell has removed are no part of a value."""
        configuration = parsed(
            *("--listen='tcp:80'", '--drain-s="2" '),
            K='"2"',
            VIEW=f"'{VIEW}'\r",
            IPPORT='"10.0.0.22:8080" ',
            KVS_SPREAD="'yes'",
            KVS_LOG_LEVEL='"warn"\n',
        )
        self.assertEqual(configuration.first_view, tuple(VIEW.split(",")))
        self.assertEqual((configuration.listen, configuration.drain_s), ("tcp:80", 2))
        self.assertTrue(configuration.settings.spread)

    def test_view_and_ipport(self) -> None:
        """VIEW lists the first nodes in order, IPPORT says which one this is."""
        by_option = parsed(
            "--view", VIEW, "--replicas", "2", "--ipport", "10.0.0.22:8080"
        )
        for configuration in (by_option, parsed(**CLUSTER)):
            self.assertEqual(configuration.first_view, tuple(VIEW.split(",")))
            self.assertEqual(configuration.me, "10.0.0.22:8080")
            self.assertEqual(configuration.replica_count, 2)

    def test_join(self) -> None:
        """KVS_JOIN may name this node, so that all nodes can have the same list."""
        for configuration in self.both("--join", "KVS_JOIN", f"127.0.0.1:8080,{VIEW}"):
            self.assertEqual(configuration.join, tuple(VIEW.split(",")))

    def test_join_with_view(self) -> None:
        """A node that VIEW names is one of the first; any other one joins."""
        first = parsed(**CLUSTER, KVS_JOIN=VIEW)
        self.assertEqual(first.first_view, tuple(VIEW.split(",")))
        later = parsed("--ipport=10.0.0.23:8080", **CLUSTER, KVS_JOIN=VIEW)
        self.assertEqual((later.first_view, later.join), ((), first.first_view))

    def test_names_become_canonical(self) -> None:
        """Blanks, upper case and long forms of IPv6 do not make another node."""
        configuration = parsed(
            K="1", VIEW=" Node-A:8080, [::0001]:8080", IPPORT="[0:0::1]:8080"
        )
        self.assertEqual(configuration.first_view, ("node-a:8080", "[::1]:8080"))
        self.assertEqual(configuration.me, "[::1]:8080")

    def test_listen(self) -> None:
        """An endpoint of the operator's is taken as it is."""
        for configuration in self.both("--listen", "KVS_LISTEN", "tcp:9000"):
            self.assertEqual(configuration.listen, "tcp:9000")

    def test_data_dir(self) -> None:
        """A data directory is made absolute, since a daemon changes its own."""
        for configuration in self.both("--data-dir", "KVS_DATA_DIR", "here"):
            self.assertEqual(configuration.directory, os.path.abspath("here"))
        self.assertEqual(parsed(KVS_DATA_DIR="/var/kvs").directory, "/var/kvs")

    def test_what_means_nothing_is_told(self) -> None:
        """A variable with a slip in its name would else be missed in silence."""
        known = parsed(KVS_DRAIN_S="2", KVS_SPREAD="no", KVS_SECRET="x", K="1")
        self.assertEqual(known.warnings, ())
        slips = parsed(KVS_DRAINS_S="x", KVS_DATADIR="/nope", KVS_PORT="81", PATH="/x")
        self.assertEqual(
            [re.findall("KVS_[A-Z_]+", warning) for warning in slips.warnings],
            [
                ["KVS_DATADIR", "KVS_DATA_DIR"],
                ["KVS_DRAINS_S", "KVS_DRAIN_S"],
                ["KVS_PORT"],
            ],
        )

    def test_slips_without_the_prefix(self) -> None:
        """Systemd and Docker hand on any name; those of other programs are no slips."""
        for name, meant in (
            ("view", "VIEW"),
            ("VEIW", "VIEW"),
            ("IP_PORT", "IPPORT"),
            ("kvs_auth_file", "KVS_AUTH_FILE"),
            ("KSV_AUTH_FILE", "KVS_AUTH_FILE"),
        ):
            [warning] = parsed(**{name: "x"}).warnings
            self.assertRegex(warning, f"variable {name}: .* mean {meant}")
        self.assertEqual(parsed(DATA_DIR="x", SECRET="x", _="x").warnings, ())

    def test_variables_of_others(self) -> None:
        """What the kvs command, compose.yaml and Kubernetes set is no slip."""
        commands = main.list_commands(click.Context(main))
        found = [main.get_command(click.Context(main), name) for name in commands]
        options = [option for command in found if command for option in command.params]
        own = {str(option.envvar): "x" for option in options if option.envvar}
        self.assertIn("KVS_NODE", own)
        own.pop("KVS_AUTH_FILE")
        services = {
            "KVS_PORT": "tcp://10.0.0.9:8080",
            "KVS_PORT_8080_TCP_ADDR": "10.0.0.9",
            "KVS_SERVICE_PORT_HTTP": "8080",
            "KVS_CLIENT_SERVICE_HOST": "10.0.0.9",
        }
        mine = {"KVS_TOKEN": "x", "KVS_PUBLISH": "0.0.0.0"}
        self.assertEqual(parsed(**own, **services, **mine).warnings, ())

    def test_data_dir_is_relative_to_rundir(self) -> None:
        """A relative data directory is where twistd --rundir will be."""
        options = Options({"KVS_DATA_DIR": "here"})
        options.parent = usage.Options()
        options.parent["rundir"] = "/var/lib"
        options.parseOptions([])
        self.assertEqual(options.configuration.directory, "/var/lib/here")

    def test_paths_from_files(self) -> None:
        """Quotes, blanks and ``~`` never lead to another place."""
        home = os.path.expanduser("~")
        for text in ("~/kvs", ' "~/kvs"', "'~/kvs'\r", f"{home}/kvs\n"):
            tls = {"KVS_TLS_KEY": text, "KVS_TLS_CERT": text}
            configuration = parsed(KVS_DATA_DIR=text, **tls)
            self.assertEqual(configuration.directory, f"{home}/kvs")
            assert configuration.tls is not None
            self.assertEqual(configuration.tls.key, f"{home}/kvs")
            self.assertEqual(configuration.warnings, ())

    def test_directories_of_earlier_releases(self) -> None:
        """They took each character for a part of the name: the data is found."""
        root = Path(self.mktemp()).absolute()
        names = ('"/data"', "data ", "~/kvs", "data # mine", "$HOME/x", " ")
        for text in (*names, f"{root}/other "):
            path = root / text
            path.mkdir(parents=True)
            options = Options({"KVS_DATA_DIR": text})
            options.parent = usage.Options()
            options.parent["rundir"] = str(root)
            options.parseOptions([])
            found = options.configuration
            self.assertEqual(found.directory, str(path))
            [warning] = found.warnings
            self.assertIn("KVS_DATA_DIR (--data-dir)", warning)

    def test_empty_data_dir_is_memory(self) -> None:
        """With an empty data directory nothing is kept on disk."""
        self.assertIsNone(parsed(KVS_DATA_DIR='""').directory)
        self.assertIsNone(parsed("--data-dir=").directory)
        self.assertIsNone(parsed(KVS_DATA_DIR="").directory)

    def test_secret(self) -> None:
        """A secret from the environment signs; blanks around it do not count."""
        wanted = Secrets([b"swordfish"]).fingerprints
        self.assertEqual(parsed(KVS_SECRET="swordfish").secrets.fingerprints, wanted)
        self.assertEqual(parsed(KVS_SECRET="swordfish\n").secrets.fingerprints, wanted)

    def test_secret_with_quotes(self) -> None:
        """Earlier releases signed with them, so they count; a warning says so."""
        path = self.mktemp()
        for text in ('"sword"', "sword  # ours"):
            Path(path).write_text(f"fish\n{text}\n")
            by_variable = parsed(KVS_SECRET=text)
            wanted = Secrets([text.encode()]).fingerprints
            self.assertEqual(by_variable.secrets.fingerprints, wanted)
            for told in (by_variable, parsed(KVS_SECRET_FILE=path)):
                [warning] = told.warnings
                self.assertIn("KVS_SECRET", warning)
                self.assertNotIn("sword", warning)
        for text in ("sw#rd 'fish'", "#1", "it's", '"', "a #1"):
            self.assertEqual(parsed(KVS_SECRET=text).warnings, ())

    def test_secret_file(self) -> None:
        """A file of secrets: the first line signs, `default` is the well-known one."""
        path = self.mktemp()
        Path(path).write_text("new\ndefault\n")
        wanted = Secrets([b"new", DEFAULT_SECRET]).fingerprints
        for secrets in (
            parsed("--secret-file", path).secrets,
            parsed(KVS_SECRET_FILE=path).secrets,
        ):
            self.assertEqual(secrets.fingerprints, wanted)
            self.assertFalse(secrets.is_default)

    def test_tls(self) -> None:
        """A certificate turns TLS on; by default it is required, and its own CA."""
        self.assertIsNone(parsed().tls)
        files = {"KVS_TLS_CERT": "/a.crt", "KVS_TLS_KEY": "a.key"}
        tls = parsed(**files).tls
        assert tls is not None
        self.assertEqual((tls.certificate, tls.authorities), ("/a.crt", "/a.crt"))
        # A daemon changes its directory.
        self.assertEqual(tls.key, os.path.abspath("a.key"))
        self.assertTrue(tls.required)
        tls = parsed("--tls=allow", "--tls-ca=/ca.crt", **files).tls
        assert tls is not None
        self.assertEqual((tls.authorities, tls.required), ("/ca.crt", False))

    def test_auth_file(self) -> None:
        """The path of the auth file is made absolute: the node reads it again later."""
        self.assertIsNone(parsed().auth_file)
        for configuration in self.both("--auth-file", "KVS_AUTH_FILE", "here"):
            self.assertEqual(configuration.auth_file, os.path.abspath("here"))

    def test_cors_origins(self) -> None:
        """Origins become what browsers send; whatever is none is refused."""
        text = "https://App.example:443, http://[::1]:3000,http://a:80,capacitor://x"
        origins = (
            "https://app.example",
            "http://[::1]:3000",
            "http://a",
            "capacitor://x",
        )
        for configuration in self.both("--cors-origins", "KVS_CORS_ORIGINS", text):
            self.assertEqual(configuration.origins, origins)
        self.assertEqual(parsed(KVS_CORS_ORIGINS="*").origins, ("*",))
        self.assertEqual(parsed().origins, ())
        for text in ("app.example", "https://a/", "https://a,", "https://*.a", "null"):
            with self.assertRaises(SystemExit) as caught:
                parsed(KVS_CORS_ORIGINS=text)
            self.assertIn(
                "KVS_CORS_ORIGINS (--cors-origins): got", str(caught.exception)
            )

    def test_allowed_hosts(self) -> None:
        """Names are compared as browsers send them; a URL is refused."""
        text = "Kvs.example.com., cache.example.com"
        for configuration in self.both("--allowed-hosts", "KVS_ALLOWED_HOSTS", text):
            hosts = "kvs.example.com", "cache.example.com"
            self.assertEqual(configuration.hosts, hosts)
        for text in "https://a.org", "a.org:8080", "*.a.org":
            with self.assertRaises(SystemExit) as caught:
                parsed(KVS_ALLOWED_HOSTS=text)
            self.assertIn("without scheme and port", str(caught.exception))

    def test_redis_announce(self) -> None:
        """The address for Sentinel clients has a host and a port, and needs a port."""
        given = parsed(KVS_REDIS_LISTEN="6379", KVS_REDIS_ANNOUNCE="Kvs.example:7000")
        self.assertEqual(given.redis_announce, "kvs.example:7000")
        for settings, cause in (
            ({"KVS_REDIS_ANNOUNCE": "a.example:1"}, "KVS_REDIS_LISTEN .* is not set"),
            ({"KVS_REDIS_ANNOUNCE": "6379", "KVS_REDIS_LISTEN": "1"}, "got '6379'"),
            ({"KVS_REDIS_ANNOUNCE": "[::]:1", "KVS_REDIS_LISTEN": "1"}, "all addr"),
        ):
            refusal = self.assertRaises(SystemExit, parsed, **settings)
            self.assertRegex(str(refusal), cause)

    def test_redis_scripts(self) -> None:
        """Scripts run unless they are turned off."""
        self.assertTrue(parsed().settings.redis_scripts)
        self.assertFalse(parsed(KVS_REDIS_SCRIPTS="0").settings.redis_scripts)

    def test_redis_local(self) -> None:
        """Redis commands stay at their node only if that is asked for."""
        self.assertFalse(parsed().settings.redis_local)
        self.assertTrue(parsed(KVS_REDIS_LOCAL="1").settings.redis_local)

    def test_key_patterns(self) -> None:
        """Blanks, quotes around the list and empty places do not count."""
        settings = parsed(KVS_ORDERED_KEYS=r"' a\ , 3/b*,,[x\,y]?, 3/b*'").settings
        self.assertEqual(settings.ordered_keys, ("a\\ ", "3/b*", r"[x\,y]?"))
        self.assertEqual(parsed("--id-keys=*:id").settings.id_keys, ("*:id",))

    def test_patterns_in_other_notations(self) -> None:
        """The node starts with them as they are, and warns; usual ones are quiet."""
        for words, texts in {
            "a list": '["bull:*"] [bull:*] 3/[a*] (a:*,b:*)',
            "quotes": "\u201cbull:*\u201d `bull:*`",
            "commas": "a*\uff0cb*",
            "alternatives": "{bull,rq}:* {bull:*,rq:*} a:*|b:* (a|b):*",
            "regular expression": r"^bull:.* bull:.* .* job:\d+ job:[0-9]+ /bull.*/",
            "a database": "db0/* DB3 /3/*",
            "its name": "KVS_ID_KEYS=a*",
        }.items():
            for text in texts.split():
                found = parsed(KVS_ID_KEYS=text)
                self.assertEqual(",".join(found.settings.id_keys), text)
                self.assertRegex("".join(found.warnings), f"KVS_ID_KEYS.*{words}", text)
        usual = r"*,3/*,bull:*:id,{bull}:*,{a*,*}:id,celery.*,[ab]*[^|],\^a,db0\/*,a\|b"
        self.assertEqual(parsed(KVS_ORDERED_KEYS=usual).warnings, ())

    def test_malformed_patterns(self) -> None:
        """The message names the setting, the pattern, and what was expected."""
        for text, words in {
            "16/*": "a database from 0 to 15",
            "3/": "after the database",
            "3": "written as 3/*",
            "a,[b": "got '[b', expected a ] for each [",
            "a\\": "after the last",
            "a* b*": "commas between",
            "a* # ids": "no comment",
            "$PREFIX:*": "no shell variable",
            "a" * 1025: "at most 1024 bytes",
            ",".join(f"k{n}" for n in range(101)): "at most 100",
        }.items():
            stop = self.assertRaises(SystemExit, parsed, KVS_ID_KEYS=text)
            self.assertIn("KVS_ID_KEYS", str(stop))
            self.assertIn(words, str(stop))

    def test_spread(self) -> None:
        """Spreading is off, unless it is asked for; the option wins both ways."""
        self.assertFalse(parsed().settings.spread)
        self.assertTrue(parsed("--spread").settings.spread)
        for text, wanted in {"1": True, "Yes": True, "0": False, "off": False}.items():
            self.assertIs(parsed(KVS_SPREAD=text).settings.spread, wanted)
        self.assertFalse(parsed("--no-spread", KVS_SPREAD="1").settings.spread)
        self.assertTrue(parsed("--spread", KVS_SPREAD="0").settings.spread)

    def test_drain(self) -> None:
        """An operator sets how long a node answers after the signal to stop."""
        self.assertEqual(parsed().drain_s, DRAIN_DEFAULT_S)
        for text, wanted in {"0": 0.0, "2.5": 2.5, "300": 300.0}.items():
            for configuration in self.both("--drain-s", "KVS_DRAIN_S", text):
                self.assertEqual(configuration.drain_s, wanted)

    def test_log(self) -> None:
        """Format and level of the log, in any case; text and info by default."""
        self.assertEqual(parsed().log, LogStyle(form="text", level="info"))
        for configuration in self.both("--log-format", "KVS_LOG_FORMAT", "JSON"):
            self.assertEqual(configuration.log, LogStyle(form="json", level="info"))
        for configuration in self.both("--log-level", "KVS_LOG_LEVEL", "warn"):
            self.assertEqual(configuration.log, LogStyle(form="text", level="warn"))

    def test_log_requests(self) -> None:
        """Requests are not logged, unless it is asked for; the option wins."""
        self.assertFalse(parsed().log.requests)
        self.assertTrue(parsed("--log-requests").log.requests)
        self.assertTrue(parsed(KVS_LOG_REQUESTS="yes").log.requests)
        self.assertFalse(parsed("--no-log-requests", KVS_LOG_REQUESTS="1").log.requests)

    def test_limits(self) -> None:
        """Each limit of the settings that an operator may change reaches them."""
        limits: Mapping[str, float] = {
            "value_bytes_max": 16 * MIB,
            "requests_in_flight_max": 7,
            "body_bytes_in_flight_max": 64 * MIB,
            "gossip_interval_s": 0.25,
            "dead_after_s": 6,
        }
        for field, number in limits.items():
            option = "--" + field.replace("_", "-")
            given = self.both(option, f"KVS_{field.upper()}", str(number))
            for configuration in given:
                self.assertEqual(getattr(configuration.settings, field), number)

    def test_a_longer_patience_also_probes_later(self) -> None:
        """Twice the time until a node is believed dead doubles the time to probe."""
        settings = parsed("--dead-after-s=6").settings
        self.assertEqual(settings.probe_after_s, 2 * Settings().probe_after_s)


class BadConfiguration(SynchronousTestCase):
    """What is wrong is one line that says what, what was got and what is wanted."""

    def refused(self, *argv: str, **environ: str) -> str:
        """Read what must be refused, and give the line."""
        stop = self.assertRaises(SystemExit, parsed, *argv, **environ)
        line = stop.code
        # A text as code is printed, and the exit status is 1.
        assert isinstance(line, str)
        self.assertNotIn("\n", line)
        self.assertTrue(line.startswith("kvs: "), line)
        return line

    def test_bad_numbers(self) -> None:
        """No number in disguise is taken: K=0, nan, negative, fractions, blanks."""
        for text in ("0", "x", "-1", "1.5", "1e3", "nan", "inf", "1_0", "٣", " "):
            for line in (self.refused(K=text), self.refused(f"--replicas={text}")):
                self.assertIn("K (--replicas)", line)
                self.assertRegex(line, "expected|is empty")
        for text in ("nan", "inf", "-1", "0", "x", "", "1e-3", "3601", "9" * 400):
            line = self.refused(f"--dead-after-s={text}")
            self.assertIn("KVS_DEAD_AFTER_S (--dead-after-s)", line)
        for text in ("-1", "300.1", "x", ""):
            line = self.refused(KVS_DRAIN_S=text)
            self.assertIn("KVS_DRAIN_S (--drain-s)", line)
        for text in ("xml", "", "json,text"):
            line = self.refused(KVS_LOG_FORMAT=text)
            self.assertIn("KVS_LOG_FORMAT (--log-format)", line)
        self.refused("--log-requests", "--no-log-requests")
        line = self.refused(KVS_LOG_REQUESTS="perhaps")
        self.assertIn("KVS_LOG_REQUESTS (--log-requests)", line)
        self.assertIn("expected one of debug, info", self.refused("--log-level=loud"))
        self.assertIn("'nan'", self.refused(KVS_GOSSIP_INTERVAL_S="nan"))
        self.assertIn("'2.5'", self.refused(KVS_REQUESTS_IN_FLIGHT_MAX="2.5"))

    def test_a_value_over_the_protocols_limit(self) -> None:
        """A limit for values over what nodes can send each other is refused."""
        line = self.refused(KVS_VALUE_BYTES_MAX=str(16 * MIB + 1))
        self.assertIn(str(16 * MIB), line)

    def test_gossip_slower_than_patience(self) -> None:
        """Gossip so rare that live nodes would look dead is refused."""
        line = self.refused("--gossip-interval-s=2", "--dead-after-s=3")
        self.assertIn("KVS_GOSSIP_INTERVAL_S", line)

    def test_bodies_that_never_fit(self) -> None:
        """A value must not be refused for ever as too much at once."""
        line = self.refused(
            KVS_VALUE_BYTES_MAX=str(16 * MIB),
            KVS_BODY_BYTES_IN_FLIGHT_MAX=str(32 * MIB),
        )
        self.assertIn("KVS_BODY_BYTES_IN_FLIGHT_MAX", line)
        self.assertIn(str(48 * MIB + 128 * 1024), line)

    def test_bad_ipport(self) -> None:
        """An ip:port that is none is named."""
        bad = ("here", "10.0.0.1", "10.0.0.256:80", "10.0.0.1:0", "::1:80")
        for text in (*bad, "0.0.0.0:8080", "[::]:8080"):
            line = self.refused(IPPORT=text)
            self.assertIn("IPPORT (--ipport)", line)
            self.assertIn(repr(text), line)

    def test_bad_view(self) -> None:
        """One bad item spoils a view, and so does one that is there twice."""
        me = {"K": "1", "IPPORT": "10.0.0.1:80"}
        line = self.refused(VIEW="10.0.0.1:80,nonsense", **me)
        self.assertIn("VIEW (--view)", line)
        self.assertIn("'nonsense'", line)
        line = self.refused(VIEW="10.0.0.1:80,10.0.0.1:80", **me)
        self.assertIn("twice", line)

    def test_view_without_k(self) -> None:
        """K may be left out; the cluster then keeps its own, or takes the default."""
        given = parsed(VIEW=VIEW, IPPORT="10.0.0.22:8080")
        self.assertEqual((given.replica_count, len(given.first_view)), (None, 2))

    def test_join_without_a_member(self) -> None:
        """The node would wait forever."""
        for text in ("127.0.0.1:8080", "10.0.0.21", ""):
            self.assertIn("KVS_JOIN (--join)", self.refused(KVS_JOIN=text))

    def test_ipport_missing_from_view(self) -> None:
        """A node that is not in the view that it was given stops."""
        line = self.refused(K="2", VIEW=VIEW, IPPORT="10.0.0.23:8080")
        self.assertIn("IPPORT (--ipport): got 10.0.0.23:8080", line)
        self.assertIn(VIEW, line)
        self.assertIn("127.0.0.1:8080", self.refused(K="2", VIEW=VIEW))

    def test_empty_texts(self) -> None:
        """An empty variable was forgotten somewhere: it stops the start."""
        for variable in ("K", "VIEW", "IPPORT", "KVS_LISTEN", "KVS_SECRET_FILE"):
            self.assertIn(variable, self.refused(**{variable: ""}))
        self.assertIn("KVS_SECRET", self.refused(KVS_SECRET=" "))
        self.assertIn("KVS_SPREAD", self.refused(KVS_SPREAD=""))

    def test_bad_spread(self) -> None:
        """What is neither yes nor no is refused, and so are both at once."""
        self.assertIn("KVS_SPREAD", self.refused(KVS_SPREAD="perhaps"))
        self.assertIn("--no-spread", self.refused("--spread", "--no-spread"))

    def test_bad_secret_file(self) -> None:
        """A file of secrets that is missing, empty or no text stops the start."""
        missing = self.mktemp()
        self.assertIn("No such file", self.refused(KVS_SECRET_FILE=missing))
        for content in (b"", b" \n\n", b"\xff\xfe", b"x" * (MIB + 1)):
            path = self.mktemp()
            Path(path).write_bytes(content)
            self.assertIn("KVS_SECRET_FILE", self.refused(KVS_SECRET_FILE=path))

    def test_unclear_paths(self) -> None:
        """Where a name may end, or what it stands for, is not guessed."""
        variables = ("KVS_DATA_DIR", "KVS_AUTH_FILE", "KVS_SECRET_FILE", "KVS_TLS_CERT")
        texts = (
            "/x # the volume",
            '"/x" # x',
            "#x",
            "$HOME/x",
            "${D}/x",
            '"/x',
            "~x/x",
        )
        for variable in variables:
            for text in texts:
                line = self.refused(**{variable: text})
                self.assertIn(f"{variable} (--", line)
                self.assertIn("expected only a path", line)
        for text in ("/x#1", "/x/it's", "/x/~", "/x$"):
            self.assertEqual(parsed(KVS_DATA_DIR=text).directory, text)

    def test_half_of_tls(self) -> None:
        """TLS needs a certificate and its key, and is never off by mistake."""
        self.assertIn("KVS_TLS_KEY (--tls-key)", self.refused(KVS_TLS_CERT="x"))
        for half in ("KVS_TLS_KEY", "KVS_TLS_CA"):
            self.assertIn("KVS_TLS_CERT (--tls-cert)", self.refused(**{half: "x"}))
        self.assertIn("KVS_TLS_CERT (--tls-cert)", self.refused("--tls=require"))
        line = self.refused("--tls=off", KVS_TLS_CERT="x", KVS_TLS_KEY="x")
        self.assertIn("expected one of require, allow", line)

    def test_secret_and_file(self) -> None:
        """A secret and a file of secrets together are refused as ambiguous."""
        line = self.refused("--secret-file=x", KVS_SECRET="swordfish")
        self.assertIn("KVS_SECRET_FILE", line)
        self.assertNotIn("swordfish", line)

    def test_unknown_options_and_arguments(self) -> None:
        """A misspelt option is one line, too, and not a page of usage."""
        self.assertIn("--replica-count", self.refused("--replica-count=3"))
        self.assertIn("listen", self.refused("--listen"))
        self.assertIn("'start'", self.refused("start"))


class Help(SynchronousTestCase):
    """The help names everything."""

    def test_help_names_every_variable(self) -> None:
        """The help lists each option with its variable."""
        text = str(Options({}))
        for word in (
            *("K:", "VIEW:", "IPPORT:", "KVS_LISTEN:", "KVS_DATA_DIR:"),
            *("KVS_SECRET", "KVS_SECRET_FILE:", "KVS_SPREAD:", "--no-spread"),
            *("KVS_VALUE_BYTES_MAX:", "KVS_DEAD_AFTER_S:", "--gossip-interval-s="),
        ):
            self.assertIn(word, text)


class Directories(SynchronousTestCase):
    """Where a node stores when its operator does not say."""

    def test_directory_names(self) -> None:
        """Every node has a directory of its own, with a name that is none's trouble."""
        names = {
            "127.0.0.1:8081": "127.0.0.1_8081",
            "kvs-1.example:80": "kvs-1.example_80",
            "[::1]:80": "ipv6---1_80",
            "[fe80::1]:80": "ipv6-fe80--1_80",
        }
        for name, directory in names.items():
            self.assertEqual(directory_name(Name(name)), directory)
