WITH opened AS (
    INSERT INTO account VALUES ($1, $2, $3, 0, 1) ON CONFLICT DO NOTHING RETURNING id
)
INSERT INTO event (aggregate_id, sequence_number, event_type, record)
SELECT id, 1, 'AccountOpened', $4 FROM opened RETURNING sequence_number, position
