import kvonce
import pytest
from support import Nodes, problem


@pytest.mark.parametrize("status", [403, 507])
def test_a_rejected_transaction_does_not_make_the_backlog_uncertain(status):
    nodes = Nodes(complete=[problem(status, "NOT_ALLOWED", "not_applied")])
    options = {"key": lambda m: m.body, "handler": lambda attempt, _: attempt.stage(then=[kvonce.Op.put("k", "v")])}
    with nodes.client() as client:
        rerunnable = kvonce.ClusterConsumer(client, "c", rerunnable=True, **options)
        assert rerunnable.attempt(kvonce.BrokerMessage(b"a")).status == "waiting"
        consumer = kvonce.ClusterConsumer(client, "c", idempotency_window=0, **options)
        for body in (b"b", b"c"):
            with pytest.raises(kvonce.HandlerError, match="transaction was rejected"):
                consumer.attempt(kvonce.BrokerMessage(body))
    assert nodes.calls().count("begin") == 2


def test_a_key_that_the_cluster_rejects_needs_a_dead_letter():
    with Nodes(begin=[problem(413, "KEY_TOO_LONG", "not_applied")]).client() as client:
        for key in ("", "long"):
            with pytest.raises(kvonce.KvonceError) as caught:
                client.once("c", key, lambda _: None)
            assert (caught.value.action, caught.value.needs_dead_letter) == ("retry", True)
