"""Uses generated models. `test_node.py` checks it with mypy, and runs it against the node at the argument's URL.

`mypy --strict` reports an unused `type: ignore`, so each one asserts that its line is an error.
"""

import asyncio
import io
import sys

from phalanx_api.models import AccountCommandDeposit, AccountCommandOpenAccount, AccountCommandWithdraw, AccountState
from phalanx_api.models import AccountRejectedInsufficientFunds as InsufficientFunds

import phalanx_client


def mistakes(account: phalanx_client.Aggregate) -> None:
    account.send("Deposit", AccountCommandDeposit(amount_cents="5"))  # type: ignore[arg-type]
    account.send("Deposit", 5)  # type: ignore[arg-type]
    account.send("Deposit", idempotency_key="k")  # type: ignore[call-arg]
    print(account.send("Deposit").position)  # type: ignore[union-attr]


def mistaken_reports(view: phalanx_client.View) -> None:
    view.walk(edge=("id",), start="a")  # type: ignore[arg-type]
    print(next(view.live()).result.rows)  # type: ignore[union-attr]
    view.rows(page_size="1")  # type: ignore[arg-type]
    view.csv(to=io.StringIO())  # type: ignore[arg-type]
    print(view.group(select="sum:cents").groups[0].sum["cents"] + 1)  # type: ignore[operator]


async def deposit() -> int:
    async with phalanx_client.connect_async(sys.argv[1]) as db:
        account = db.aggregate("account", "typed")
        result = await account.send("Deposit", AccountCommandDeposit(5), state=True, event_data=True)
    assert result.ok
    assert result.events[0]["data"] == {"amount_cents": 5}
    return AccountState.from_dict(result.state).balance_cents


with phalanx_client.connect(sys.argv[1]) as db:
    opening = AccountCommandOpenAccount(owner="ada", currency="EUR")
    assert db.batch([phalanx_client.Command("account", "typed", "OpenAccount", opening)])[0].ok
    assert asyncio.run(deposit()) == 5
    result = db.aggregate("account", "typed").send("Withdraw", AccountCommandWithdraw(amount_cents=6))
    assert not result.ok
    assert result.rejection.code == "insufficient-funds"
    assert InsufficientFunds.from_dict(result.problem.body).balance_cents == 5
    own = {"id[in]": ["typed"]}
    assert db.view("accounts").group([own, {"owner": "ada"}], by=["currency"]).groups[0].count == 1
    assert db.view("accounts").group(own, select="distinct:id", having="count:eq:1").groups[0].distinct == {"id": 1}
    assert not db.view("accounts").group(own, having=["count:eq:1", "min:owner:eq:Doe, J"]).groups
    db.view("accounts").csv(own, to=io.BytesIO())
