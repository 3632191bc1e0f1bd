-- The application's own table.
CREATE TABLE customers (name text PRIMARY KEY, orders integer NOT NULL);

CREATE TABLE outbox (
  id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  event json NOT NULL,
  batch bigint,
  batched_at timestamptz
);
CREATE INDEX ON outbox (id) WHERE batch IS NULL;
CREATE INDEX ON outbox (batch) WHERE batch IS NOT NULL;
CREATE TABLE outbox_state AS SELECT 0::bigint AS last_batch;

CREATE TABLE projections (name text PRIMARY KEY, start text NOT NULL, position text NOT NULL);
CREATE TABLE totals (customer text PRIMARY KEY, cents bigint NOT NULL);
