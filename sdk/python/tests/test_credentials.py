import os

import httpx
import pytest
from support import Nodes


@pytest.mark.parametrize(
    ("endpoints", "token", "warnings"),
    [
        ("http://localhost,http://127.0.0.1.invalid:1,http://kv.invalid", "s3cret", 1),
        ("http://kv.invalid", None, 0),
        ("https://kv.invalid,http://LOCALHOST:1,http://127.0.0.2:1,http://[::1]:1", "s3cret", 0),
    ],
)
def test_plaintext_token_causes_a_warning(kind, caplog, endpoints, token, warnings):
    kind(endpoints, token=token, transport=httpx.MockTransport(Nodes())).close()
    text = "the token is sent unencrypted to http://127.0.0.1.invalid:1, http://kv.invalid; use https://"
    assert caplog.messages == [text] * warnings


def test_pipe_is_read_once(kind, caplog):
    reader, writer = os.pipe()
    os.write(writer, b"s3cret\n")
    os.close(writer)
    nodes = Nodes(httpx.Response(204, headers={"Kvonce-Revision": "1"}))
    client = nodes.client(kind, token_file=f"/dev/fd/{reader}")
    os.close(reader)
    client.delete("k")
    assert nodes.requests[0].headers["Authorization"] == "Bearer s3cret"
    assert not caplog.messages
