"""Runs the commands that follow a port in its arguments, and prints each result or error."""

import sys

import kvonce
import psycopg

inbox = kvonce.SqlInbox("postgres", "payments")
connection = psycopg.connect(host="127.0.0.1", port=sys.argv[1], user="postgres", dbname="postgres", autocommit=True)


def deliver():
    for i in range(200):
        insert = f"INSERT INTO ledger VALUES ({i})"
        with connection.transaction():
            inbox.once(connection, f"key-{i}", lambda tx, sql=insert: tx.execute(sql).rowcount,
                       entity=f"entity-{i % 10}", sequence=i + 1)


commands = {
    "create": lambda: inbox.create_schema(connection),
    "check": lambda: inbox.check(connection),
    "deliver": deliver,
    "import": lambda: inbox.import_keys(connection, [f"python-{i}" for i in range(50)]).imported,
    "cleanup": lambda: inbox.cleanup(connection),
}
for command in sys.argv[2:]:
    try:
        print(commands[command]() or "ok")
    except (kvonce.KvonceError, psycopg.Error) as error:
        print(error)
