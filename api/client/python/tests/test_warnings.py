from __future__ import annotations

import pytest
from conftest import Broker

import leat


def test_warnings_of_the_broker_are_logged(broker: Broker, name: str, caplog: pytest.LogCaptureFixture) -> None:
    with leat.Client(broker.url) as client:
        client.declare(name, mode="fifo")
        client.replace(name, 1, key="ann")
        assert not caplog.messages
        client.call("POST", "/v1/queues/{name}/poll", {}, name=name)
        assert client.cancel(name, "ann") == 0
        client.replace(name, 2, key="ann")
    (cancelled,) = caplog.messages
    assert cancelled.startswith(f"{name}: 1 message was in flight")


def test_a_recovery_out_of_order_is_logged(broker: Broker, name: str, caplog: pytest.LogCaptureFixture) -> None:
    with leat.Client(broker.url) as client:
        client.declare(name, mode="fifo")
        client.call("POST", "/v1/queues/{name}/circuits/ann/open", {}, name=name)
        client.publish(name, "old", key="ann")
        newer = [client.publish(name, "new", key="ann")["messageId"]]
        with pytest.raises(leat.Error, match="would overtake"):
            client.recover(name, newer)
        client.recover(name, newer, overtake=True)
    (recovered,) = caplog.messages
    assert "overtakes earlier dead letters" in recovered
