-- The invoices of a bicycle workshop. Amounts are in euros, and times are local to Berlin.

CREATE TABLE customers (
  id         INTEGER PRIMARY KEY,
  name       TEXT NOT NULL,
  email      TEXT UNIQUE,
  created_at TIMESTAMP NOT NULL
);

CREATE TABLE invoices (
  id          INTEGER PRIMARY KEY,
  customer_id INTEGER NOT NULL REFERENCES customers,
  total       NUMERIC(10, 2) NOT NULL,
  issued_at   TIMESTAMP NOT NULL,
  paid_at     TIMESTAMP
);

CREATE TABLE invoice_lines (
  invoice_id INTEGER NOT NULL REFERENCES invoices,
  number     INTEGER NOT NULL,
  item       TEXT NOT NULL,
  quantity   INTEGER NOT NULL,
  price      NUMERIC(10, 2) NOT NULL,
  PRIMARY KEY (invoice_id, number)
);

INSERT INTO customers VALUES
  (1, 'Ada', 'ada@example.com', '2024-03-04 09:00:00'),
  (2, 'José', NULL, '2024-03-18 14:20:00'),
  (3, 'Grace', NULL, '2024-04-09 11:05:00');

INSERT INTO invoices VALUES
  (101, 1, 54.99, '2024-03-04 09:00:00', '2024-03-11 16:45:00'),
  (102, 2, 17.40, '2024-03-18 14:30:00', '2024-04-02 08:10:00'),
  (103, 1, 79.90, '2024-04-01 00:30:00', NULL),
  (104, 3, 39.35, '2024-04-09 11:15:00', '2024-04-09 11:15:00');

INSERT INTO invoice_lines VALUES
  (101, 1, 'Chain', 1, 19.99),
  (101, 2, 'Labour', 1, 35.00),
  (102, 1, 'Inner tube', 2, 8.70),
  (103, 1, 'Tyre', 2, 39.95),
  (104, 1, 'Brake cable', 1, 4.35),
  (104, 2, 'Labour', 1, 35.00);
