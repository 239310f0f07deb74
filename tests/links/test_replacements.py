"""Head office replaces all its machines as the page says, and keeps its shops."""

from __future__ import annotations

from tests.process.harness import ProcessCase, clean_environment
from tests.process.production_page import changes_for_this_machine
from tests.support import pages
from tests.support.pages import Commands, pages_with, paste

OPEN_SHOPS = r"""
. kvs-cluster/client.env
.venv/bin/kvs link add shop1 shop2 shop3 --send orders --dir links
sed -i '1a "report_s": 1,' links/*.link
open_shop() {
  env -u KVS_NODE -u KVS_CA -u KVS_TOKEN IPPORT=10.0.0.4$1:8080 VIEW=10.0.0.4$1:8080 \
    KVS_LINK=links/shop$1.link KVS_SECRET=$(printf "%064d" $1) KVS_DATA_DIR=shop$1 \
    .venv/bin/kvs serve &>> shop$1.log &
  shops[$1]=$!
}
close_shop() { kill ${shops[$1]}; wait ${shops[$1]} || true; }
lists() { until .venv/bin/kvs "${@:2}" | grep "$1" > /dev/null; do sleep 1; done; }
open_shop 1; open_shop 2; open_shop 3
lists "3 live" link ls
close_shop 3
"""
ORDER = """
for n in 1 2 3; do
  until curl -sf http://10.0.0.4$n:8080/v1/commands \
    -H 'Content-Type: application/json' \
    -d '{"commands": [["LPUSH", "orders", "one"]]}' > /dev/null; do sleep 1; done
done
count() {
  curl -sf --cacert $KVS_CA -H "Authorization: Bearer $KVS_TOKEN" \
    https://10.0.0.26:8080/v1/commands -H 'Content-Type: application/json' \
    -d '{"commands": [["LLEN", "orders"]]}'
}
until count | grep '\\[3]' > /dev/null; do sleep 1; done
lists "3 live" link ls
while .venv/bin/kvs link ls --outdated 2>&1 | grep shop > /dev/null; do sleep 1; done
.venv/bin/kvs link ls shop3
"""


def typed(text: str, shown: str = "") -> Commands:
    """Return a block that is not from the page."""
    return Commands("the test", "", text + "\n", shown)


class ReplacementTests(ProcessCase):
    """One shop stays open, one misses a replacement, and one would miss all three."""

    def test_all_machines_one_by_one(self) -> None:
        [page] = pages_with("new cluster")
        [add] = [one for one in page if "kvs init 10.0.0.24" in one.text]
        [remove] = [one for one in page if "kvs remove" in one.text]

        def replacing(block: Commands, old: int) -> Commands:
            text = block.text.replace("0.23", f"0.2{old}")
            return block._replace(text=text.replace("0.24", f"0.2{old + 3}"))

        def join(old: int) -> list[Commands]:
            listed = f". kvs-cluster/client.env; lists 10.0.0.2{old + 3} status"
            return [replacing(add, old), typed(listed)]

        def leave(old: int) -> list[Commands]:
            stop = f"kill %{old}; wait %{old} || true; started=()"
            return [replacing(remove, old), typed(stop)]

        refusal = "10.0.0.23:8080 was not removed: ... addresses of shop3; ..."
        blocks = [*page[:2], typed(OPEN_SHOPS), *join(1), *leave(1)]
        blocks += [typed("lists 10.0.0.24 link ls shop2; close_shop 2")]
        blocks += [*join(2), *leave(2), *join(3)]
        blocks += [typed("! .venv/bin/kvs remove 10.0.0.23:8080 2>&1", refusal)]
        blocks += [typed("open_shop 3; lists 'shop3  *live' link ls"), *leave(3)]
        blocks += [typed("open_shop 2"), typed(ORDER, "it dials: https://10.0.0.24")]
        changes = changes_for_this_machine()[1]
        del changes[r"(?<=from https://)\S+"]
        # On a busy machine, `kvs remove` may find a member silent.
        changes["^/.*kvs remove .*"] = (
            r"for try in 1 2 3; do \g<0> && break; [ $try != 3 ]; done"
        )
        self.patch(pages, "PASTE_S", 600.0)
        paste(
            blocks,
            changes,
            directory=self.directory / "shell",
            environ=clean_environment({}),
        )
