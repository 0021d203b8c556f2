WITH changed AS (
    UPDATE account
    SET balance_cents = balance_cents + $2, sequence_number = sequence_number + 1
    WHERE id = $1 AND balance_cents + $2 >= 0
    RETURNING id, sequence_number
)
INSERT INTO event (aggregate_id, sequence_number, event_type, record)
SELECT id, sequence_number, $3, $4 FROM changed RETURNING sequence_number, position
