# To regenerate, run this in this directory:
#   go run github.com/sqlc-dev/sqlc/cmd/sqlc@v1.31.1 generate
version: "2"
sql:
  - engine: postgresql
    schema: schema.sql
    queries: queries.sql
    gen:
      go:
        package: sqlstore
        out: sqlstore
        emit_prepared_queries: true
  - engine: postgresql
    schema: schema.sql
    queries: [queries.sql, queries_pgx.sql]
    gen:
      go:
        package: pgxstore
        out: pgxstore
        sql_package: pgx/v5
