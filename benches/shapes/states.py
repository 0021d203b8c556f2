"""Large states, their watchers, and deployments."""

import contextlib

from queries import Failure

from . import tools
from .run import RUST, Run, expect, module, read_until
from .shape import CONSTANT, LINEAR, fixture

WATCHED_POSTS = 240


def room(run: Run, name: str, posts: int, **options: object) -> str:
    """Deploys a type of its own, and returns its one room."""
    run.deploy(name, module("room", name=name, **options))
    run.send(f"{name}/r", "PostMany", count=posts)
    return f"{name}/r"


def rename(run: Run, room: str, number: int) -> None:
    expect(run.send(room, "Rename", title=f"title {number}")["sequence_number"], number + 2)


def post_and_read(run: Run, name: str, posts: int, views: int) -> None:
    def post(number: int) -> None:
        position = run.send(f"{name}/r", "Post", number=number)["position"]
        expect(run.get(f"views/{name}_{views - 1}/r?after={position}&wait=10s")["posts"], posts + number + 1)

    room(run, name, posts, views=views)
    run.repeat(post, most=100)


@fixture(1000, "entries")
def rooms(_run: Run) -> None:
    pass


@rooms.shape(LINEAR)
def append(run: Run) -> None:
    plain = room(run, "plain", run.size)
    posted = run.repeat(lambda number: run.send(plain, "Post", number=number), most=100)
    expect(len(run.state(plain)["state"]["messages"]), run.size + posted)


@rooms.shape(LINEAR)
def map_insert(run: Run) -> None:
    run.send(hall := room(run, "hall", 0), "BookMany", count=run.size)
    booked = run.repeat(lambda number: run.send(hall, "Book", number=number), most=100)
    expect(len(run.state(hall)["state"]["seats"]), run.size + booked)


@rooms.shape(CONSTANT, written=LINEAR)
def small_change(run: Run) -> None:
    small = room(run, "small", run.size)
    run.repeat(lambda number: rename(run, small, number))


@rooms.shape(CONSTANT, written=LINEAR)
def unique(run: Run) -> None:
    titled = room(run, "titled", run.size, unique=True)
    run.repeat(lambda number: rename(run, titled, number))


@rooms.shape(CONSTANT, written=LINEAR)
def transaction(run: Run) -> None:
    joint = room(run, "joint", run.size)
    sent = run.repeat(lambda number: run.post("transactions/Retitlejoint", {"title": str(number)}))
    expect(run.state(joint)["state"]["title"], str(sent - 1))


@rooms.shape(LINEAR)
def read(run: Run) -> None:
    whole = room(run, "whole", run.size)
    run.repeat(lambda _: expect(len(run.state(whole)["state"]["messages"]), run.size))


@rooms.shape(CONSTANT)
def present(run: Run) -> None:
    shown = room(run, "shown", run.size, present=True)
    run.repeat(lambda _: expect(run.state(shown)["state"]["posts"], run.size))


@rooms.shape(LINEAR, written=CONSTANT)
def from_view(run: Run) -> None:
    post_and_read(run, "viewed", run.size, views=1)


@rooms.shape(CONSTANT, written=LINEAR)
def publication(run: Run) -> None:
    def deliver(number: int) -> None:
        rename(run, "told/r", number)
        pulled = run.post("subscriptions/told/pull?wait=5s")
        expect([event["data"]["posts"] for event in pulled["events"]], [run.size])
        run.post("subscriptions/told/ack", {"ack_token": pulled["ack_token"]})

    room(run, "told", run.size, publish=True)
    run.cli("subscriptions", "create", "told", "--publication", "told")
    run.repeat(deliver)


@rooms.shape(LINEAR)
def zod(run: Run) -> None:
    run.deploy("bank", tools.zod_module())
    lines = [{"product": f"p{n}", "quantity": 1, "unit_price_cents": 1} for n in range(run.size // 10)]
    run.repeat(lambda number: run.send("cart/c", "Fill", email=f"u{number}@example.com", lines=lines))
    expect(run.get("aggregates/cart/c?at_sequence=1")["state"]["lines"], lines)


@rooms.shape(LINEAR, on=[RUST])
def order(run: Run) -> None:
    def add(number: int) -> None:
        position = run.send("order/o", "AddItem", product=f"q{number}", **item)["position"]
        run.get(f"views/orders/o?after={position}&wait=10s")

    item = {"quantity": 1, "unit_price_cents": 1}
    run.send("order/o", "CreateOrder", customer="ada")
    run.batch("order", "AddItem", (("o", {"product": f"p{number}", **item}) for number in range(run.size)), clients=8)
    added = run.repeat(add, most=100)
    expect(run.state("order/o")["sequence_number"], 1 + run.size + added)


@fixture(400, "posts")
def long_room(run: Run) -> None:
    room(run, "room", 0)
    run.batch("room", "Post", (("r", {"number": number}) for number in range(run.size)), clients=4)


@long_room.shape(LINEAR)
def added_field(run: Run) -> None:
    with run.measured():
        run.deploy("room", module("room", name="room", added=True))
        run.send("room/r", "Rename", title="new")
    expect(run.state("room/r")["state"]["topic"], "")


@fixture(100_000, "entries")
def overgrown(run: Run) -> None:
    """The node may refuse the growth at any point, but must be able to load what it has accepted."""
    room(run, "room", 0)
    with contextlib.suppress(Failure):
        for _ in range(20):
            run.send("room/r", "PostMany", count=run.size // 20)
    run.start()


@overgrown.shape(LINEAR)
def clear(run: Run) -> None:
    with run.measured():
        run.send("room/r", "Clear")
    expect(run.state("room/r")["state"]["messages"], [])


@fixture(5, "readers")
def readers(_run: Run) -> None:
    pass


def watch(run: Run, aggregate: str, command: str, **body: object) -> None:
    def write(_: int) -> None:
        sequence_number = run.send(aggregate, command, **body)["sequence_number"]
        for stream in streams:
            read_until(stream, f'"sequence_number":{sequence_number},')

    streams = [run.stream(f"aggregates/{aggregate}/watch") for _ in range(run.size)]
    run.repeat(write, most=50)


@readers.shape(CONSTANT, memory=CONSTANT)
def watchers(run: Run) -> None:
    watch(run, room(run, "watched", WATCHED_POSTS), "Post", number=0)


@readers.shape(LINEAR, memory=CONSTANT)
def presented_watchers(run: Run) -> None:
    watch(run, room(run, "shown", WATCHED_POSTS, present=True), "Post", number=0)


@readers.shape(LINEAR, on=[RUST], memory=CONSTANT)
def account_watchers(run: Run) -> None:
    run.send("account/a", "OpenAccount", owner="ada", currency="EUR")
    watch(run, "account/a", "Deposit", amount_cents=1)


@readers.shape(CONSTANT, written=LINEAR)
def views(run: Run) -> None:
    post_and_read(run, "viewed", WATCHED_POSTS, views=run.size)


@fixture(30, "watchers")
def crowd(run: Run) -> None:
    room(run, "watched", WATCHED_POSTS)
    room(run, "other", 0)


@crowd.shape(LINEAR, memory=CONSTANT)
def other_module(run: Run) -> None:
    def write(number: int) -> None:
        run.send("watched/r", "Post", number=number)
        rename(run, "other/r", number)

    streams = [run.stream("aggregates/watched/r/watch") for _ in range(run.size)]
    posted = run.repeat(write, most=30)
    for stream in streams:
        read_until(stream, f'"sequence_number":{posted + 1},')


@fixture(10, "deployments")
def deployments(_run: Run) -> None:
    tools.zod_module()


@deployments.shape(CONSTANT, memory=CONSTANT)
def bundle(run: Run) -> None:
    with run.measured(run.size):
        for number in range(run.size):
            expect(run.deploy("bank", f"{tools.zod_module()}// {number}")["version"], number + 1)
            run.send(f"account/a-{number}", "OpenAccount", owner="ada", currency="EUR")


FIXTURES = [rooms, long_room, overgrown, readers, crowd, deployments]
