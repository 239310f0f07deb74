"""``kvs rescue``: let a node start again whose log is damaged."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path

import click

from twisted_kvs.cli.client_options import Failed, Incomplete, Refused
from twisted_kvs.cli.terminal import echo
from twisted_kvs.core.errors import KVSError

_REPLACE = (
    "move the directory away and start the node; it then copies the data of the other "
    "replicas, and only the writes that none of them has received are lost"
)


@click.command()
@click.argument(
    "directory", type=click.Path(exists=True, file_okay=False, path_type=Path)
)
@click.option(
    "--force",
    is_flag=True,
    help="Rescue a node although its cluster has other members.",
)
def rescue(directory: Path, force: bool) -> None:
    """
    Let a node start again that refuses its data directory because commits are missing.

    This keeps all commits before the damage, and a copy of the damaged files.  The node
    must be stopped.  The exit status is 5 if the node can start, but has lost writes.
    """
    from twisted_kvs.storage.sqlite.directory import DATABASE_FILE

    # With groups, each has a store of its own.
    patterns = DATABASE_FILE, f"groups-*[0-9]/*/{DATABASE_FILE}"
    stores = sorted(one.parent for each in patterns for one in directory.glob(each))
    if not stores:
        raise click.BadParameter(
            f"{directory} has no {DATABASE_FILE}", param_hint="DIRECTORY"
        )
    has_lost = False
    for store in stores:
        try:
            has_lost |= _rescue_store(store, force=force)
        except KVSError as error:
            raise Failed(_with_advice(str(error))) from None
        except OSError as error:
            reason = f"{error.filename or store}: {error.strerror}"
            raise Failed(f"{reason}; nothing is lost, so try again") from None
    if has_lost:
        raise Incomplete("the node can start, but lacks the writes after the damage")


def _with_advice(error: str) -> str:
    if "damaged" not in error:
        return error
    return (
        f"{error}\nThis cannot be rescued, and nothing was changed. If there are other "
        f"replicas, {_REPLACE}. If there are none, import the last backup into a new "
        "node; the writes since that backup are lost."
    )


def _rescue_store(store: Path, *, force: bool) -> bool:
    """Return whether writes are lost."""
    from twisted_kvs.storage.rescue import examined

    with examined(store) as found:
        if found is None:
            echo(f"{store}: no commit is missing, so nothing was changed")
            return False
        outcome = f"keeps {found.logged.serial} commits"
        if found.newest_us:
            newest = datetime.fromtimestamp(found.newest_us // 10**6, UTC)
            outcome += f", whose newest write is of {newest:%Y-%m-%d %H:%M:%S} UTC"
        if found.lost_commits:
            outcome += f", and loses at least the {found.lost_commits} after them"
        if found.may_lose_early_answers:
            outcome += ", and maybe the last early answers"
        if found.peers and not force:
            raise Refused(
                f"{store}: nothing was changed, because the cluster has other members: "
                f"{', '.join(found.peers)}.\nIf one of them is a replica that was "
                f"connected to this node, {_REPLACE}.\nOtherwise add --force. The "
                f"rescue {outcome}. The node then has an outdated state, so deleted "
                "keys can come back."
            )
        copies = found.carry_out()
    echo(f"{store}: the node can start; it {outcome}")
    for copy in copies:
        echo(f"{copy} is a copy with your values; remove it when all is well")
    return found.lost_commits > 0
