import os

import httpx
import kvonce
import pytest
from support import DECIDED, Nodes


def test_token_for_a_remote_plaintext_endpoint_is_rejected(kind):
    remote = "http://127.0.0.1.invalid:1, http://kv.invalid"
    safe = "https://kv.invalid,http://LOCALHOST:1,http://127.0.0.2:1,http://[::1]:1"
    transport = httpx.MockTransport(Nodes())
    with pytest.raises(kvonce.InvalidArgumentError, match=f"without TLS: {remote}; use https://"):
        kind(f"{safe},{remote}", token="s3cret", transport=transport)
    kind(safe, token="s3cret", transport=transport).close()
    kind(remote, transport=transport).close()


def test_pipe_is_read_once(kind, caplog):
    reader, writer = os.pipe()
    os.write(writer, b"s3cret\n")
    os.close(writer)
    nodes = Nodes(httpx.Response(204, headers={"Kvonce-Revision": "1"} | DECIDED))
    client = nodes.client(kind, token_file=f"/dev/fd/{reader}")
    os.close(reader)
    client.delete("k")
    assert nodes.requests[0].headers["Authorization"] == "Bearer s3cret"
    assert not caplog.messages
