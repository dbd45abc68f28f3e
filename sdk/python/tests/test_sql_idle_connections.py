"""What a consumer does with its idle connections after an error."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest
from kvonce._consumer.database import Database
from kvonce._sql.session import complete


@pytest.mark.parametrize("is_lost", [True, False])
def test_idle_connections_are_closed_only_with_a_lost_one(is_lost):
    connections = [Mock(spec=["cursor", "commit", "rollback", "close"], open=True) for _ in range(3)]
    database = Database("debits", iter(connections).__next__, nullcontext, "mysql", False)

    async def open_all(connection, _):
        if connection is not connections[-1]:
            await database.use(open_all)

    async def fail(connection, _):
        connection.open = not is_lost
        raise TimeoutError

    complete(database.use(open_all))
    with pytest.raises(TimeoutError):
        complete(database.use(fail))
    assert sum(connection.close.called for connection in connections) == (3 if is_lost else 1)
