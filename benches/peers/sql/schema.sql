CREATE TABLE IF NOT EXISTS account (
    id text PRIMARY KEY,
    owner text NOT NULL,
    currency text NOT NULL,
    balance_cents bigint NOT NULL CHECK (balance_cents >= 0),
    sequence_number bigint NOT NULL
) WITH (fillfactor = 50);
CREATE TABLE IF NOT EXISTS event (
    position bigint GENERATED ALWAYS AS IDENTITY,
    aggregate_id text NOT NULL,
    sequence_number bigint NOT NULL,
    event_type text NOT NULL,
    record bytea NOT NULL,
    PRIMARY KEY (aggregate_id, sequence_number)
);
