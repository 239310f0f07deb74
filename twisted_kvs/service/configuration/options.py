"""
Options and environment variables of a node.

Invariant: a bad configuration ends the process before anything is started, with exit
status 1 and one line that names the variable, the value it got and what is wanted.
(``UsageError`` would print a page of usage first.)
"""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TypeVar

from twisted.python import usage

from twisted_kvs.core.auth.secrets import DEFAULT_SECRET, Secrets
from twisted_kvs.core.causality import Name
from twisted_kvs.core.errors import BadConfiguration, BadName, KVSError
from twisted_kvs.core.keys.patterns import doubts, parse_patterns
from twisted_kvs.core.names import (
    ip_version,
    parse_hosts,
    parse_name,
    parse_names,
    parse_origins,
    quoted,
    split_name,
)
from twisted_kvs.core.settings import EVICTION_POLICIES, NO_EVICTION, Settings
from twisted_kvs.peers.sockets.certificates import TlsFiles
from twisted_kvs.service.log.formats import FORMATS, LEVELS, LogStyle
from twisted_kvs.slots import COUNTS

from .env_file import ONCE, read_env_file
from .env_values import (
    find_misspelled,
    is_unclear_path,
    is_unclear_secret,
    parse_path,
    suggestion,
    unquoted,
)
from .link_proxy import LinkProxy, parse_link_proxy
from .secret_file import read_secret_file
from .sizes import CAP_BYTES_MAX, check_cap, parse_size
from .variables import (
    ALLOWED_HOSTS,
    AUTH_FILE,
    CORS_ORIGINS,
    DATA_BYTES_MAX,
    DATA_DIR,
    DATA_ROOT,
    DRAIN,
    DRAIN_DEFAULT_S,
    ENV_FILE,
    ENV_FILE_DOC,
    EVICTION_POLICY,
    EXEMPT_KEYS,
    FLAGS,
    GROUPS,
    ID_KEYS,
    IPPORT,
    JOIN,
    LIMITS,
    LINK,
    LINK_PROXY,
    LISTEN,
    LOCAL_KEYS,
    LOG_FORMAT,
    LOG_LEVEL,
    LOG_REQUESTS,
    MAJORITY_KEYS,
    ME_DEFAULT,
    NAMES,
    OLD_SITE,
    ORDERED_KEYS,
    REDIS_ANNOUNCE,
    REDIS_LISTEN,
    REDIS_LOCAL,
    REDIS_SCRIPTS,
    SECRET,
    SECRET_FILE,
    SITE,
    SPREAD,
    TLS,
    TLS_CA,
    TLS_CERT,
    TLS_KEY,
    TLS_MODES,
    VARIABLES,
    VIEW,
    K,
    Variable,
)

REPLICAS_MAX = 1_000_000
DRAIN_S_MAX = 300.0
SITE_CHARACTERS_MAX = 63
"""The length of a label in Kubernetes, so that the name of any zone fits."""
OPEN_TO_NODES = (
    "with KVS_AUTH_FILE, a node works with others only if the cluster has a secret, or "
    "anyone could join it without a token; give all nodes a KVS_SECRET_FILE, in which "
    "a node that has run before needs the line 'default' above the new secret"
)

_T = TypeVar("_T")
_TRUE = ("1", "true", "yes", "on")
_FALSE = ("0", "false", "no", "off")


@dataclass(frozen=True, slots=True, kw_only=True)
class Configuration:
    """The configuration of one node, checked as far as possible without I/O."""

    me: Name
    is_named: bool
    """Whether the operator has set the node's address (``IPPORT``)."""
    replica_count: int | None
    """The replication factor K; None if it was not set."""
    first_view: tuple[Name, ...]
    """The cluster's initial members, in the order of VIEW; empty for a node that waits
    to be added."""
    join: tuple[Name, ...]
    """The seeds: the members in KVS_JOIN, which this node asks to add it.  The node
    itself is left out."""
    listen: str | None
    """Where the HTTP port listens: an address, a Twisted server endpoint, or
    ``IN_CONTAINER``; None: ``default_interface`` and the port of ``me``."""
    redis_listen: str | None
    """Where the Redis port listens: an address or a Twisted server endpoint; None:
    the node has no Redis port."""
    redis_announce: Name | None
    """The address of this node that Redis clients are told, as in Sentinel answers;
    None: not set."""
    directory: str | None
    """Absolute path of the data directory; None: memory only."""
    secrets: Secrets
    tls: TlsFiles | None
    """The node's TLS files; None: all connections are in plain text."""
    auth_file: str | None
    """Absolute path of the file that signs access tokens; None: clients need none."""
    origins: tuple[str, ...]
    """The CORS origins whose pages may use the node; ``*``: all."""
    drain_s: float
    """How long the node still answers, but is not ready, after the signal to stop."""
    log: LogStyle
    settings: Settings
    hosts: tuple[str, ...] = ()
    """Further names under which a node without an auth file answers; ``*``: all."""
    groups: int = 1
    """The number of groups; the node runs one process for each."""
    old_site: str = ""
    """``KVS_OLD_SITE``, by which the operator confirms a change of site; or empty."""
    link_file: str | None = None
    """Absolute path of the file that links this shop to its head office."""
    link_proxy: LinkProxy | None = None
    """The HTTP proxy through which the link dials; None: it dials directly."""
    given: frozenset[str] = frozenset()
    """The variables of the settings that the operator has set, in whichever way."""
    warnings: tuple[str, ...] = ()
    """Log lines about settings that are accepted, but may be mistakes."""

    @property
    def lacks_secret(self) -> bool:
        """Whether clients need tokens, while anyone could pose as a member."""
        return self.auth_file is not None and self.secrets.is_only_default


def check_secret(configuration: Configuration, members: Iterable[Name]) -> None:
    """Raise ``BadConfiguration`` if a member of a cluster would admit any node."""
    if configuration.lacks_secret and set(members) - {configuration.me}:
        raise BadConfiguration(OPEN_TO_NODES)


class Options(usage.Options):
    """
    Options of a node; an option takes precedence over its environment variable.

    After ``parseOptions``, ``configuration`` holds the result.
    """

    synopsis = "[options]"
    longdesc = (
        "Run one node of a distributed key-value store.  Without options it is a "
        f"single node on {ME_DEFAULT}.  Each option can also be set by the environment "
        "variable that its description begins with; the option takes precedence.  The "
        f"cluster's secret itself has no option: set {SECRET} or use a file."
    )
    optParameters = [
        [ENV_FILE, None, None, ENV_FILE_DOC],
        *(
            [variable.option, None, None, f"{variable.name}: {variable.doc}"]
            for variable in (*VARIABLES, *LIMITS)
        ),
    ]
    optFlags = [
        [name, None, doc]
        for flag in FLAGS
        for name, doc in (
            (flag.option, f"{flag.name}: {flag.doc}"),
            (f"no-{flag.option}", f"turn it off; takes precedence over {flag.name}"),
        )
    ]
    configuration: Configuration

    def __init__(self, environ: Mapping[str, str] = os.environ) -> None:
        super().__init__()
        self._environ = environ
        self._in_file: Mapping[str, str] = {}
        self._warnings: list[str] = []

    def __setitem__(self, option: str, value: object) -> None:
        if isinstance(earlier := self.get(option), str) and earlier != value:
            self._warnings.append(f"ignoring --{option}, as it is given again; {ONCE}")
        super().__setitem__(option, value)

    def parseOptions(self, options: Sequence[str] | None = None) -> None:
        """
        Parse a command line and the environment.

        :raises SystemExit: with one line, if the configuration is invalid.
        """
        try:
            super().parseOptions(options)
        except usage.UsageError as error:
            raise SystemExit(f"kvs: {error}; see --help") from None
        except KVSError as error:
            raise SystemExit(f"kvs: {error}") from None

    def parseArgs(self, *arguments: str) -> None:
        if arguments:
            raise BadConfiguration(
                f"unexpected argument {quoted(arguments[0])}; see --help for the "
                "options"
            )

    def postOptions(self) -> None:
        """
        Build the ``Configuration`` from options and environment.

        :raises BadConfiguration: with one line, if a value is invalid.
        """
        typos = list(self._unknown_variables())
        if self[ENV_FILE] is not None:
            try:
                self._in_file = read_env_file(self[ENV_FILE], typos.append)
            except BadConfiguration as error:
                raise BadConfiguration(f"--{ENV_FILE}: {error}") from None
            self._environ = {**self._environ, **self._in_file}
        me, replica_count, first_view = self._membership()
        rundir = self._run_directory()
        directory = self._path(DATA_DIR, str(rundir), may_be_empty=True)
        auth_file, link_file = self._path(AUTH_FILE), self._path(LINK)
        if directory is None:
            directory = f"{DATA_ROOT}/{directory_name(me)}"
        directory = str(rundir / directory) if directory else None
        self.configuration = Configuration(
            me=me,
            is_named=self._raw_value(IPPORT) is not None,
            replica_count=replica_count,
            first_view=first_view,
            join=self._join(me, is_first=bool(first_view)),
            listen=self._text(LISTEN),
            redis_listen=self._text(REDIS_LISTEN),
            redis_announce=self._redis_announce(),
            directory=directory,
            secrets=self._secrets(directory),
            tls=self._tls(),
            auth_file=None if auth_file is None else os.path.abspath(auth_file),
            origins=self._origins(),
            hosts=self._hosts(),
            drain_s=self._drain_s(),
            log=LogStyle(
                form=self._choice(LOG_FORMAT, FORMATS, LogStyle().form),
                level=self._choice(LOG_LEVEL, LEVELS, LogStyle().level),
                requests=self._flag(LOG_REQUESTS),
            ),
            settings=self._settings(),
            groups=int(self._choice(GROUPS, list(map(str, COUNTS)), "1")),
            old_site=self._site(OLD_SITE),
            link_file=link_file and os.path.abspath(link_file),
            link_proxy=self._link_proxy(),
            given=frozenset(self._given_names()),
            warnings=(*self._warnings, *typos),
        )
        check_cap(self.configuration.settings, self.configuration.groups)
        check_secret(self.configuration, [*first_view, *self.configuration.join])
        if link_file and self.configuration.groups > 1:
            raise BadConfiguration(
                f"{LINK.shown} is set, but a cluster with {GROUPS.name} has no links"
            )

    def _link_proxy(self) -> LinkProxy | None:
        text = unquoted(self._environ.get(LINK_PROXY, ""))
        return parse_link_proxy(text) if text else None

    def _given_names(self) -> Iterator[str]:
        if self._link_proxy():
            yield LINK_PROXY
        for variable in (*VARIABLES, *LIMITS):
            if self._raw_value(variable) is not None:
                yield variable.name
        for flag in FLAGS:
            options = flag.option, f"no-{flag.option}"
            if flag.name in self._environ or any(self[one] for one in options):
                yield flag.name

    def _unknown_variables(self) -> Iterator[str]:
        for name in find_misspelled(self._environ, NAMES):
            yield (
                f"ignoring the environment variable {name}: no setting has this name"
                + (suggestion(name, NAMES) or "; see twistd kvs --help")
            )

    def _raw_value(self, variable: Variable) -> str | None:
        given: str | None = self[variable.option]
        return self._environ.get(variable.name) if given is None else given

    def _text(self, variable: Variable) -> str | None:
        """Return a setting's value without quotes; None if the setting is absent."""
        given = self._raw_value(variable)
        return None if given is None else _not_empty(variable, unquoted(given))

    def _path(
        self, variable: Variable, directory: str = "", *, may_be_empty: bool = False
    ) -> str | None:
        """
        Return a setting's value as a path; None if the setting is absent.

        A relative path in the file of settings is relative to the directory of that
        file.
        """
        given, base = self._raw_value(variable), ""
        if given is None:
            return None
        if self[variable.option] is None and variable.name in self._in_file:
            directory = base = os.path.dirname(os.path.abspath(self[ENV_FILE]))
        path = _parse(variable, partial(parse_path, directory=directory), given)
        if path == given and is_unclear_path(given):
            self._warnings.append(
                f"{variable.shown}: using {path!r} as it is, because it exists, though "
                "a shell would read it otherwise; if this is a mistake, stop the node "
                "and move it"
            )
        path = path and os.path.join(base, path)
        return path if may_be_empty else _not_empty(variable, path)

    def _membership(self) -> tuple[Name, int | None, tuple[Name, ...]]:
        me = Name(ME_DEFAULT)
        if text := self._text(IPPORT):
            me = _parse(IPPORT, _own_name, text)
        replica_count: int | None = None
        view: tuple[Name, ...] = ()
        if text := self._text(K):
            replica_count = int(_number(K, text, 1, REPLICAS_MAX, whole=True))
        if text := self._text(VIEW):
            view = _parse(VIEW, parse_names, text)
            if me not in view and self._raw_value(JOIN) is None:
                raise BadConfiguration(
                    f"{IPPORT.shown}: got {me}, expected one of the nodes in VIEW: "
                    f"{','.join(view)}; to add a node to a running cluster, start it "
                    f"with {JOIN.name}"
                )
        # Ignore a VIEW without this node: with KVS_JOIN, all nodes can have the same
        # settings.
        return me, replica_count, view if me in view else ()

    def _join(self, me: Name, *, is_first: bool) -> tuple[Name, ...]:
        text = self._text(JOIN)
        if text is None:
            return ()
        others = tuple(name for name in _parse(JOIN, parse_names, text) if name != me)
        if not (others or is_first):
            raise BadConfiguration(
                f"{JOIN.shown}: got only {me}, which is this node's {IPPORT.name}; "
                "expected a member of the cluster"
            )
        return others

    def _site(self, variable: Variable) -> str:
        text = self._text(variable)
        return "" if text is None else _parse(variable, parse_site, text)

    def _redis_announce(self) -> Name | None:
        text = self._text(REDIS_ANNOUNCE)
        if text is None:
            return None
        if self._raw_value(REDIS_LISTEN) is None:
            raise BadConfiguration(
                f"{REDIS_LISTEN.shown} is not set, but {REDIS_ANNOUNCE.name} is; "
                "expected the port on which this node listens for Redis clients"
            )
        name = _parse(REDIS_ANNOUNCE, parse_name, text)
        if _means_all(name):
            raise BadConfiguration(
                f"{REDIS_ANNOUNCE.shown}: got {text!r}, which means all addresses; "
                "expected the one at which Redis clients reach this node"
            )
        return name

    def _run_directory(self) -> Path:
        # Relative paths count from --rundir, but twistd changes to that directory only
        # after makeService has checked the data directory.
        parent = getattr(self, "parent", None) or {}
        return Path(parent.get("rundir") or ".").absolute()

    def _secrets(self, directory: str | None) -> Secrets:
        given, path = self._environ.get(SECRET), self._path(SECRET_FILE)
        if given is not None and not given.strip():
            raise BadConfiguration(
                f"{SECRET} is empty; leave it out or set it to the cluster's secret"
            )
        if path is None:
            secret = DEFAULT_SECRET if given is None else os.fsencode(given.strip())
            self._check_secrets(SECRET, [secret])
            return Secrets([secret])
        if given is not None:
            raise BadConfiguration(
                f"{SECRET_FILE.shown}: got {quoted(path)}, but {SECRET} is set, "
                "too; expected only one of the two"
            )

        def warn(line: str) -> None:
            self._warnings.append(f"{SECRET_FILE.shown}: {line}")

        read = partial(read_secret_file, directory=directory, warn=warn)
        secrets = _parse(SECRET_FILE, read, path)
        # Skip secrets that begin with #: they are escaped, or have their own warning.
        self._check_secrets(SECRET_FILE.shown, [x for x in secrets if x[:1] != b"#"])
        return Secrets(secrets)

    def _check_secrets(self, shown: str, secrets: Sequence[bytes]) -> None:
        if any(is_unclear_secret(secret) for secret in secrets):
            self._warnings.append(
                f"{shown}: a secret has quotes around it or a comment, which count as "
                "a part of it: nodes whose secret lacks them refuse this one"
            )

    def _tls(self) -> TlsFiles | None:
        certificate, key = self._path(TLS_CERT), self._path(TLS_KEY)
        authorities = self._path(TLS_CA)
        mode = self._choice(TLS, TLS_MODES, TLS_MODES[0])
        if certificate is None or key is None:
            missing = TLS_KEY if certificate else TLS_CERT
            for variable in (TLS_CERT, TLS_KEY, TLS_CA, TLS):
                if self._raw_value(variable) is not None:
                    raise BadConfiguration(
                        f"{missing.shown} is not set, but {variable.name} is; TLS "
                        "needs a certificate and its key"
                    )
            return None
        # Use absolute paths: the files are read again, perhaps from another directory.
        return TlsFiles(
            certificate=os.path.abspath(certificate),
            key=os.path.abspath(key),
            authorities=os.path.abspath(authorities or certificate),
            required=mode == TLS_MODES[0],
        )

    def _origins(self) -> tuple[str, ...]:
        text = self._text(CORS_ORIGINS)
        return () if text is None else _parse(CORS_ORIGINS, parse_origins, text)

    def _hosts(self) -> tuple[str, ...]:
        text = self._text(ALLOWED_HOSTS)
        return () if text is None else _parse(ALLOWED_HOSTS, parse_hosts, text)

    def _patterns(self, variable: Variable) -> tuple[str, ...]:
        patterns = _parse(variable, parse_patterns, self._text(variable) or "")
        self._warnings += [f"{variable.shown}: {one}" for one in doubts(patterns)]
        return patterns

    def _drain_s(self) -> float:
        text = self._text(DRAIN)
        if text is None:
            return DRAIN_DEFAULT_S
        return _number(DRAIN, text, 0.0, DRAIN_S_MAX, whole=False)

    def _choice(self, variable: Variable, choices: Sequence[str], default: str) -> str:
        text = self._text(variable)
        chosen = default if text is None else text.strip().lower()
        if chosen not in choices:
            raise BadConfiguration(
                f"{variable.shown}: got {quoted(chosen)}, expected one of "
                f"{', '.join(choices)}"
            )
        return chosen

    def _settings(self) -> Settings:
        chosen: dict[str, float] = {}
        for limit in LIMITS:
            if (text := self._text(limit)) and "bytes" in limit.field:
                chosen[limit.field] = parse_size(limit, text, limit.least, limit.most)
            elif text:
                chosen[limit.field] = _number(
                    limit, text, limit.least, limit.most, whole=limit.whole
                )
        cap_text = self._text(DATA_BYTES_MAX) or "0"
        cap = parse_size(DATA_BYTES_MAX, cap_text, 0, CAP_BYTES_MAX)
        policy = self._choice(EVICTION_POLICY, EVICTION_POLICIES, NO_EVICTION)
        if policy != NO_EVICTION and not cap:
            self._warnings.append(
                f"{EVICTION_POLICY.shown}: no key is evicted until you set a cap with "
                f"{DATA_BYTES_MAX.name}"
            )
        settings = Settings(
            data_bytes_max=cap or None,
            eviction_policy=policy,
            site=self._site(SITE),
            spread=self._flag(SPREAD),
            redis_local=self._flag(REDIS_LOCAL),
            id_keys=self._patterns(ID_KEYS),
            local_keys=self._patterns(LOCAL_KEYS),
            exempt_keys=self._patterns(EXEMPT_KEYS),
            ordered_keys=self._patterns(ORDERED_KEYS),
            majority_keys=self._patterns(MAJORITY_KEYS),
            redis_scripts=self._flag(REDIS_SCRIPTS, default=True),
        )
        if "value_bytes_max" in chosen:
            chosen["small_bytes_max"] = chosen["value_bytes_max"]
        if dead_after_s := chosen.get("dead_after_s"):
            # Keep the ratio of the defaults: a silent node is probed at half the time.
            ratio = settings.probe_after_s / settings.dead_after_s
            chosen["probe_after_s"] = dead_after_s * ratio
        # The constructor of Settings checks how the values relate to each other.
        settings = replace(settings, **chosen)  # type: ignore[arg-type] # whole ones are ints
        if settings.gossip_interval_s > settings.dead_after_s / 2:
            raise BadConfiguration(
                f"KVS_GOSSIP_INTERVAL_S (--gossip-interval-s): got "
                f"{settings.gossip_interval_s}, expected at most "
                f"{settings.dead_after_s / 2:g}, half of KVS_DEAD_AFTER_S"
            )
        # The largest body must fit, or it would get status 503 for ever.
        if settings.body_bytes_in_flight_max < settings.body_bytes_max:
            raise BadConfiguration(
                "KVS_BODY_BYTES_IN_FLIGHT_MAX (--body-bytes-in-flight-max): got "
                f"{settings.body_bytes_in_flight_max}, expected at least "
                f"{settings.body_bytes_max}, the largest body that KVS_VALUE_BYTES_MAX "
                "allows"
            )
        return settings

    def _flag(self, variable: Variable, *, default: bool = False) -> bool:
        on, off = variable.option, f"no-{variable.option}"
        if self[on] or self[off]:
            if self[on] and self[off]:
                raise BadConfiguration(
                    f"got both --{on} and --{off}, expected only one of them"
                )
            return bool(self[on])
        text = unquoted(self._environ.get(variable.name, str(int(default)))).lower()
        if text not in _TRUE + _FALSE:
            raise BadConfiguration(
                f"{variable.shown}: got {quoted(text)}, expected one of "
                f"{', '.join(_TRUE + _FALSE)}"
            )
        return text in _TRUE


def directory_name(me: Name) -> str:
    """
    Return the name of a node's default data directory: ``<ip>_<port>``.

    An IPv6 address is written without colons: ``ipv6-fe80--1_8080``.
    """
    host, port = split_name(me)
    if ip_version(me) == 6:
        host = "ipv6-" + host.replace(":", "-")
    return f"{host}_{port}"


def parse_site(text: str) -> str:
    """Return the name of a site, or raise ``BadName``."""
    if len(text) > SITE_CHARACTERS_MAX:
        got = f"a name of {len(text)} characters"
    elif re.fullmatch("[A-Za-z0-9._-]+", text):
        return text
    else:
        got = repr(text)
    raise BadName(
        f"got {got}, expected the name of a site: 1 to {SITE_CHARACTERS_MAX} ASCII "
        "letters, digits, '.', '_' or '-'"
    )


def _not_empty(variable: Variable, text: str) -> str:
    # Refuse an empty value: VIEW="" most often comes from a script in which another
    # variable is not set.  If it counted as absent, the node would start alone without
    # a warning.
    if not text:
        raise BadConfiguration(
            f"{variable.shown} is empty; leave it out or set it: {variable.doc}"
        )
    return text


def _means_all(name: Name) -> bool:
    host, _ = split_name(name)
    return bool(ip_version(name)) and ipaddress.ip_address(host).is_unspecified


def _own_name(text: str) -> Name:
    """Parse this node's name; refuse ``0.0.0.0`` and ``::``, which name no host."""
    name = parse_name(text)
    if _means_all(name):
        raise BadName(
            f"got {text!r}, which means all addresses; expected the one at which other "
            "nodes reach this node (to listen on all, set KVS_LISTEN)"
        )
    return name


def _parse(variable: Variable, parse: Callable[[str], _T], text: str) -> _T:
    try:
        return parse(text)
    except KVSError as error:
        raise BadConfiguration(f"{variable.shown}: {error}") from None


def _number(
    variable: Variable, text: str, least: float, most: float, *, whole: bool
) -> float:
    """Parse a number strictly: no signs, exponents, underscores, nan or inf."""
    pattern = "[0-9]{1,15}" if whole else r"[0-9]{1,15}\.?|[0-9]{,15}\.[0-9]{1,15}"
    if re.fullmatch(pattern, text.strip(), re.ASCII):
        number = int(text) if whole else float(text)
        if least <= number <= most:
            return number
    kind = "whole number" if whole else "number"
    raise BadConfiguration(
        f"{variable.shown}: got {quoted(text)}, expected a {kind} from {least} "
        f"to {most}"
    )
