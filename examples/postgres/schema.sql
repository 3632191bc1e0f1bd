-- The application's own table.
CREATE TABLE customers (name text PRIMARY KEY, orders integer NOT NULL);

CREATE TABLE projections (name text PRIMARY KEY, start text NOT NULL, position text NOT NULL);
CREATE TABLE totals (customer text PRIMARY KEY, cents bigint NOT NULL);
