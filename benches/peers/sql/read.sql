SELECT owner, currency, balance_cents, sequence_number FROM account WHERE id = $1
