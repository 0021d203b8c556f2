from . import accounts, clients, operations, states, views
from .table import main

main([*states.FIXTURES, *views.FIXTURES, *accounts.FIXTURES, *operations.FIXTURES, *clients.FIXTURES])
