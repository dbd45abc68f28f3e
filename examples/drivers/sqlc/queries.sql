-- name: CreatePayment :one
INSERT INTO payments (reference) VALUES ($1) RETURNING *;

-- name: ListPayments :many
SELECT * FROM payments ORDER BY id;

-- name: RenamePayment :exec
UPDATE payments SET reference = $2 WHERE id = $1;

-- name: DeletePayments :execrows
DELETE FROM payments WHERE reference = $1;
