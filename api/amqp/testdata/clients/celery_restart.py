"""A Celery worker and its client carry on through a restart of the broker. Run it with .ci/restartable."""

import os
import subprocess
import sys
import time
from collections.abc import Callable

from celery_tasks import app, charge, price

NAME = "orders@test"


def inspect_until(method: str, holds: Callable[[object], bool]) -> None:
    """Repeats a command of celery inspect. Connections from before a restart fail once."""
    seen: object = None
    for _ in range(60):
        try:
            seen = getattr(app.control.inspect([NAME], timeout=2), method)()
        except app.connection().recoverable_connection_errors as error:
            seen = error
            time.sleep(0.5)
        if isinstance(seen, dict) and holds(seen[NAME]):
            return
    raise AssertionError(f"inspect {method}: {seen}")


def main() -> None:
    finished = price.delay(3, 7)
    inspect_until("stats", lambda stats: isinstance(stats, dict) and stats["total"] == {price.name: 1})
    distant = price.apply_async((1, 1), countdown=3600)
    inspect_until("scheduled", lambda tasks: distant.id in str(tasks))
    soon, retried = price.apply_async((5, 5), countdown=2), charge.apply_async((5,), countdown=1)

    subprocess.run([os.environ["RESTART_BROKER"]], check=True)

    after = price.delay(2, 2)
    assert finished.get(timeout=60) == 21  # the result has waited without a consumer
    assert soon.get(timeout=60) == 25
    assert retried.get(timeout=60) == "charged 5 after 2 retries"
    assert after.get(timeout=60) == 4
    inspect_until("scheduled", lambda tasks: distant.id in str(tasks))  # it was unacked, and has come again


command = ["-m", "celery", "-A", "celery_tasks", "worker", "--concurrency=2", "--loglevel=ERROR", f"--hostname={NAME}"]
worker = subprocess.Popen([sys.executable, *command], cwd=os.path.dirname(os.path.abspath(__file__)))
try:
    main()
finally:
    worker.terminate()
    worker.wait(timeout=60)
