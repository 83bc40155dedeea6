"""The sizes of the batches of retries. See "When a batch fails" in docs/reference/client-contract.md."""

from __future__ import annotations

import logging
from collections import Counter, OrderedDict

from leat._message import Message

log = logging.getLogger("leat")

OUTAGE_AFTER = 3
"""how many calls with one message have to fail, without a success between, to count as an outage"""
MAX_SHARED_FAILURES = 3
"""how often in a row a probe fails in a shared batch before it gets its own call even in an outage. Without this limit,
poison probes that look like an outage would keep the other keys blocked for ever"""
POISON_FROM_ATTEMPT = 5
"""the first attempt at which a message can count as known poison. Behind a rate limit, healthy messages also fail
between successes, so an earlier verdict would cost them attempts"""
MAX_SUSPECTS = 10_000
"""how many messages that have failed alone a consumer remembers"""
LAST_ATTEMPTS_WARNING = (
    "%s: last attempts keep failing, each in a call of its own. "
    "If the handler's service limits its calls, set full_retry_batches=True, or snooze when the service refuses one"
)


class RetryBatches:
    """Keeps batches of retries small while a poison message is likely, and full during an outage."""

    def __init__(self, name: str, max_batch: int, always_full: bool, isolate: bool) -> None:
        if always_full and isolate:
            raise ValueError("set either full_retry_batches or isolate_retries, not both")
        self.name = name
        self.max_batch = max_batch
        self.always_full = always_full or max_batch == 1
        self.isolate = isolate
        self.size = 1
        """of the next batch of retries"""
        self.outage = False
        self.just_succeeded = False
        self.failed_alone = 0
        """calls with one message since the latest success, apart from known poison"""
        self.died_alone = 0
        """failed last attempts since the latest success"""
        self.suspects = Suspects()
        self.warned = False
        self.shared_failures: Counter[int] = Counter()
        """of probes, by message id, since their last call of their own"""

    def limit(self, message: Message) -> int:
        """Returns the size of the largest batch that a message may be in."""
        if self.always_full:
            return self.max_batch
        if (self.isolate and is_retry(message)) or is_last_retry(message) or self._isolates_probe(message):
            return 1
        return self.size if is_retry(message) else self.max_batch

    def _isolates_probe(self, message: Message) -> bool:
        most = MAX_SHARED_FAILURES + self.just_succeeded  # the outage may be over, which is worth one more batch
        return is_failed_probe(message) and (not self.outage or self.shared_failures[message.id] >= most)

    def _count_probes(self, batch: list[Message], failed: bool) -> None:
        probes = [message.id for message in batch if is_failed_probe(message)]
        if len(batch) == 1:
            self.shared_failures.pop(batch[0].id, None)
        elif failed:
            self.shared_failures.update(probes)
        elif probes:
            self.shared_failures.clear()  # also forgets the probes that have gone to other consumers

    def succeeded(self, batch: list[Message]) -> None:
        """Takes note of a call that has returned, or raised a BatchError, which leaves nothing to isolate."""
        self._count_probes(batch, failed=False)
        self.suspects.successes += 1
        self.just_succeeded = True
        self.failed_alone = self.died_alone = 0
        if retries := sum(map(is_retry, batch)):
            self.size = self.max_batch if self.outage else min(self.max_batch, self.size + retries)

    def failed(self, batch: list[Message]) -> None:
        """Takes note of a call that has failed as a whole."""
        if self.always_full or self.isolate:
            return
        self._count_probes(batch, failed=True)
        self.size = 1
        if len(batch) == 1:
            self._failed_alone(batch[0])
        elif self.just_succeeded:
            self.outage = False
        self.just_succeeded = False

    def _failed_alone(self, message: Message) -> None:
        self.died_alone += is_last_retry(message)
        # One poison message that fails again and again is no reason to warn.
        if self.died_alone >= OUTAGE_AFTER and not self.warned:
            self.warned = True
            log.warning(LAST_ATTEMPTS_WARNING, self.name)
        if self.suspects.is_known_poison(message):
            return
        self.suspects.add(message)
        self.failed_alone += 1
        self.outage = self.outage or self.failed_alone >= OUTAGE_AFTER
        if self.outage:
            self.size = self.max_batch


class Suspects:
    """Remembers the latest messages that have failed alone.

    If one still fails after another call has succeeded, the fault is probably its own.
    """

    def __init__(self) -> None:
        self.successes = 0
        """all successful calls"""
        self.successes_before: OrderedDict[int, int] = OrderedDict()
        """by message id: their number when the message first failed alone"""

    def add(self, message: Message) -> None:
        self.successes_before.setdefault(message.id, self.successes)
        if len(self.successes_before) > MAX_SUSPECTS:
            self.successes_before.popitem(last=False)

    def is_known_poison(self, message: Message) -> bool:
        before = self.successes_before.get(message.id)
        return before is not None and before < self.successes and message.attempt >= POISON_FROM_ATTEMPT


def is_failed_probe(message: Message) -> bool:
    return bool(message.fields.get("probeFailed"))


def is_retry(message: Message) -> bool:
    return message.attempt > 1 or is_failed_probe(message)


def is_last_retry(message: Message) -> bool:
    return message.attempt > 1 and not message.fields.get("moreAttempts")
