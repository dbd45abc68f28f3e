"""What the conformance suite cannot see of put_next and of the key in an error."""

import copy
import pickle
import traceback

import httpx
import kvonce
import pytest
from kvonce import Op
from support import Nodes


def test_an_error_keeps_its_key_out_of_every_text(kind):
    fields = {"code": "LATER_KEY_EXISTS", "outcome": "not_applied", "detail": "text", "key": "history/confidential"}
    with pytest.raises(kvonce.KvonceError) as raised:
        Nodes(httpx.Response(409, json=fields)).client(kind).txn(then=[Op.put_next("history/", "value")])
    for error in raised.value, copy.copy(raised.value), pickle.loads(pickle.dumps(raised.value)):
        assert error.key == b"history/confidential"
        for text in str(error), repr(error), "".join(traceback.format_exception(error)):
            assert "confidential" not in text


def test_a_result_keeps_its_key_in_a_pickle():
    result = kvonce.OpResult(None, 0, 0, 0, b"history/1")
    assert pickle.loads(pickle.dumps(result)) == result
