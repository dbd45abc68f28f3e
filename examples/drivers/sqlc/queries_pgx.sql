-- name: CopyPayments :copyfrom
INSERT INTO payments (reference) VALUES ($1);

-- name: DeleteEach :batchexec
DELETE FROM payments WHERE reference = $1;

-- name: CreateEach :batchone
INSERT INTO payments (reference) VALUES ($1) RETURNING *;
