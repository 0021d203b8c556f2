"""Uses the generated package over HTTPS. The arguments are the node's URL, its CA file and a teller's token."""

import ssl
import sys

from phalanx_client import AuthenticatedClient, models
from phalanx_client.api.account import account_deposit, account_open_account
from phalanx_client.api.description import who_am_i

url, ca, token = sys.argv[1:]
trust = ssl.create_default_context(cafile=ca)
teller = AuthenticatedClient(base_url=url, token=token, verify_ssl=trust, raise_on_unexpected_status=True)
stranger = AuthenticatedClient(base_url=url, token="wrong", verify_ssl=trust, raise_on_unexpected_status=True)

assert who_am_i.sync(client=teller).principal == "till-1"
assert who_am_i.sync(client=stranger).code == models.ProblemCode.UNAUTHENTICATED
reply = account_deposit.sync("ada", client=teller, body=models.AccountCommandDeposit(amount_cents=5))
assert reply.sequence_number == 2, reply
refused = account_open_account.sync("x", client=teller, body=models.AccountCommandOpenAccount("x", "EUR"))
assert refused.code == models.ProblemCode.FORBIDDEN
