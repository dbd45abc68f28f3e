CREATE TABLE payments (
    id        bigserial PRIMARY KEY,
    reference text NOT NULL
);
