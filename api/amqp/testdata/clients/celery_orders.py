"""Starts a Celery worker, gives it tasks of each kind, and looks at the results."""
import os
import subprocess
import sys

from celery import chain, group
from celery_tasks import app, charge, fail, price, total

here = os.path.dirname(os.path.abspath(__file__))
worker = subprocess.Popen(
    [sys.executable, "-m", "celery", "-A", "celery_tasks", "worker", "--concurrency=2", "--loglevel=CRITICAL", "--hostname=orders@test"],
    cwd=here,
)
try:
    # celery inspect ping, by the queues of the remote control.
    inspect = app.control.inspect(["orders@test"], timeout=1)
    for _ in range(30):
        pong = inspect.ping()
        if pong:
            break
    assert pong == {"orders@test": {"ok": "pong"}}, pong

    assert price.delay(3, 7).get(timeout=20) == 21
    assert group(price.s(n, 2) for n in range(20)).apply_async().get(timeout=20) == [2 * n for n in range(20)]
    assert chain(price.s(2, 3), price.s(4)).apply_async(priority=9).get(timeout=20) == 24
    assert total.delay([1, 2, 3]).get(timeout=20) == 6
    assert charge.delay(5).get(timeout=20) == "charged 5 after 2 retries"
    assert price.apply_async((5, 5), countdown=0.5).get(timeout=20) == 25
    try:
        fail.delay().get(timeout=20)
        raise AssertionError("a failure was lost")
    except ValueError as error:
        assert str(error) == "no such customer", error

    queues = app.control.inspect(["orders@test"], timeout=20).active_queues()
    assert [queue["name"] for queue in queues["orders@test"]] == ["celery.orders"], queues
finally:
    worker.terminate()
    worker.wait(timeout=20)
app.control.purge()
with app.connection() as connection:
    connection.default_channel.queue_delete("celery.orders")
    connection.default_channel.exchange_delete("celery.orders")
