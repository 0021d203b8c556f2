"""Large views: filling them, queries, reports and live queries."""

import subprocess

from . import tools
from .accounts import FUNDS, account, open_bank
from .run import MODULE, POSTGRES, RUST, Run, expect, module, read_until, wait_until
from .shape import ANY, CONSTANT, LINEAR, Fixture, fixture
from .states import room

ROWS_PER_EVENT = 100


def add_sales(run: Run, **options: object) -> None:
    """Adds the rows to a view that is live, and is read after each 10,000."""
    run.size = max(run.size // ROWS_PER_EVENT, 1) * ROWS_PER_EVENT
    run.deploy("sales", module("sales", rows=run.size, **options))
    with run.measured():
        for first in range(0, run.size, ROWS_PER_EVENT):
            run.send("till/t", "Add", first=first, count=ROWS_PER_EVENT)
            if first % 10_000 == 0:
                run.get("views/sales?limit=1")
        run.settle()
    if run.variant == POSTGRES:
        tools.analyze(run.store)


def query(on: Fixture, name: str, growth: float, parameters: str, found: int, member: str = "rows") -> None:
    """Declares the shape of a query that finds so many rows or groups."""

    def ask(run: Run) -> None:
        run.repeat(lambda _: expect(len(run.get(f"views/sales?{parameters}")[member]), found))

    on.shape(growth, name=name)(ask)


@fixture(100_000, "rows")
def sales(run: Run) -> None:
    add_sales(run)


@fixture(5000, "rows", on=[MODULE, POSTGRES])
def articles(run: Run) -> None:
    add_sales(run, texts=True)


def fill(run: Run) -> None:
    """Reports what the fixture has measured, so it must be its first shape."""
    expect(run.get("views/sales?group[select]=count")["groups"][0]["count"], run.size)


for rows in (sales, articles):
    rows.shape(LINEAR)(fill)
    query(rows, "one_filter", CONSTANT, "owner=u0&limit=20", 20)
    query(rows, "two_filters", CONSTANT, "owner=u0&status=open&limit=20", 20)
    query(rows, "prefix", CONSTANT, "owner[prefix]=u&limit=20", 20)
    query(rows, "filter_and_sort", CONSTANT, "status=open&sort=-cents&limit=20", 20)
    query(rows, "report", LINEAR, "group[by]=status&group[select]=count,sum:cents", 2, "groups")
query(articles, "range", CONSTANT, "cents[gte]=500&limit=20", 20)
query(articles, "total", LINEAR, "status=open&limit=20&page[count]=true", 20)
query(articles, "rare_word", CONSTANT, "title[search]=u0&limit=20", 20)
query(articles, "common_word", CONSTANT, "title[search]=sale&limit=20", 20)
query(articles, "word_prefix", CONSTANT, "title[match]=u&limit=20", 20)
query(articles, "tags", CONSTANT, "tags[has]=all&tags[has]=u0&limit=20", 20)
query(articles, "link", CONSTANT, "limit=20&page[with]=following", 20)
query(articles, "linked_report", LINEAR, "group[by]=following.status", 2, "groups")
query(articles, "walk", CONSTANT, "walk[edge]=id,next&walk[from]=s0&walk[depth]=20", 20)


@articles.shape(LINEAR, memory=CONSTANT)
def sorted_csv(run: Run) -> None:
    with run.measured():
        expect(run.node.fetch("/v1/views/sales?sort=status", Accept="text/csv").count(b"\n"), run.size + 1)


@sales.shape(ANY, elapsed=CONSTANT)
def live_beside_slow(run: Run) -> None:
    """A list of one row follows its write, while ten reports on another view are run again."""

    def write(number: int) -> None:
        run.send("till/t", "Add", first=run.size + number, count=1)
        run.send(small, "Post", number=number)
        read_until(stream, f'"posts":{number + 1}}}')

    small = room(run, "small", 0, views=1)
    slow = {str(number): f"/v1/views/sales?cents[ne]={number}&group[select]=sum:cents" for number in range(10)}
    read_until(run.stream("live", {"queries": slow}), "event: ", times=len(slow))
    stream = run.stream("live", {"queries": {"list": "/v1/views/small_0?limit=1"}})
    run.repeat(write, most=20)


@fixture(100, "live queries", on=[RUST])
def screens(run: Run) -> None:
    open_bank(run)


@screens.shape(CONSTANT)
def live_rows(run: Run) -> None:
    def write(number: int) -> None:
        run.send(f"account/{account(0)}", "Deposit", amount_cents=1)
        read_until(streams[0], f'"balance_cents":{FUNDS + number + 1},')

    streams = [run.stream("live", {"queries": {"row": f"/v1/views/accounts?owner=u{n}"}}) for n in range(run.size)]
    run.repeat(write)


@fixture(4000, "events", on=[RUST, MODULE])
def rebuilds(run: Run) -> None:
    run.size = max(run.size // 2, 1)
    open_bank(run)


def rebuild(run: Run, is_loaded: bool) -> None:
    with run.measured(is_loaded=is_loaded):
        run.cli("projections", "rebuild", "accounts", "--wait")
    expect(run.get(f"views/accounts/{account(run.size - 1)}")["balance_cents"], FUNDS)


@rebuilds.shape(LINEAR, on=[RUST, MODULE, POSTGRES], elapsed=LINEAR)
def idle(run: Run) -> None:
    rebuild(run, is_loaded=False)


@rebuilds.shape(LINEAR, elapsed=LINEAR)
def under_load(run: Run) -> None:
    options = ["--aggregates=64", "--withdrawals=0", "--duration=10m", "--quiet"]
    load = run.held.enter_context(subprocess.Popen([run.binary, "bench", run.url, *options], stderr=subprocess.DEVNULL))
    run.held.callback(load.kill)
    run.unmeasured.add(load.pid)
    wait_until(lambda: run.get("views/accounts?id[prefix]=bench&balance_cents[gt]=0&limit=1")["rows"])
    rebuild(run, is_loaded=True)
    expect(load.poll(), None)


FIXTURES = [sales, articles, screens, rebuilds]
