-- Locks both rows in descending order of id, so transfers cannot deadlock and need no retry. The benchmark's hot account
-- has the lowest id, so it is locked last and for the shortest time.
CREATE OR REPLACE FUNCTION move_money(
    payer text, payee text, cents bigint, withdrawal bytea, deposit bytea
) RETURNS SETOF event LANGUAGE plpgsql AS $$
DECLARE
    debited account;
    credited account;
BEGIN
    IF payee > payer THEN
        UPDATE account
        SET balance_cents = balance_cents + cents, sequence_number = sequence_number + 1
        WHERE id = payee RETURNING * INTO credited;
    END IF;
    UPDATE account
    SET balance_cents = balance_cents - cents, sequence_number = sequence_number + 1
    WHERE id = payer AND balance_cents >= cents RETURNING * INTO debited;
    IF NOT FOUND THEN
        PERFORM FROM account WHERE id = payer;
        RAISE '%', CASE WHEN FOUND THEN 'insufficient-funds' ELSE 'account-not-open' END;
    END IF;
    IF payee <= payer THEN
        UPDATE account
        SET balance_cents = balance_cents + cents, sequence_number = sequence_number + 1
        WHERE id = payee RETURNING * INTO credited;
    END IF;
    IF credited.id IS NULL THEN
        RAISE 'account-not-open';
    ELSIF credited.currency <> debited.currency THEN
        RAISE 'currency-mismatch';
    END IF;
    RETURN QUERY
        INSERT INTO event (aggregate_id, sequence_number, event_type, record)
        VALUES (payer, debited.sequence_number, 'MoneyWithdrawn', withdrawal),
               (payee, credited.sequence_number, 'MoneyDeposited', deposit)
        RETURNING *;
END $$
