CREATE TABLE reservations (order_id text NOT NULL);
