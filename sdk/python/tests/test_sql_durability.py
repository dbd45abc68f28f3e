import asyncio
from unittest import mock

import pytest
from kvonce import SqlOutbox


def check_durability(error):
    session = mock.Mock(query=mock.AsyncMock(side_effect=error))
    asyncio.run(SqlOutbox("mysql", "events")._check_durability(session))
    return session.query.await_count


@pytest.mark.parametrize("number", [1142, 1193, 1227])
def test_hidden_settings_are_no_error(number):
    assert check_durability(RuntimeError(number, "hidden")) == 1


@pytest.mark.parametrize("number", [1213, 2013])
def test_an_error_that_can_end_the_transaction_is_raised(number):
    with pytest.raises(RuntimeError, match="rolled back"):
        check_durability(RuntimeError(number, "rolled back"))
