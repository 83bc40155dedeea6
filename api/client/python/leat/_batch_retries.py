"""The sizes of the batches of retries. See "When a batch fails" in docs/reference/client-contract.md."""

from __future__ import annotations

import logging

from leat._message import Message

log = logging.getLogger("leat")

OUTAGE_AFTER = 3
"""how many calls with one message have to fail, without a success between, to count as an outage"""
LAST_ATTEMPTS_WARNING = (
    "%s: last attempts keep failing, each in a call of its own. "
    "If the handler's service limits its calls, set full_retry_batches=True, or snooze when the service refuses one"
)


class RetryBatches:
    """Keeps batches of retries small while a poison message is likely, and full during an outage."""

    def __init__(self, name: str, max_batch: int, always_full: bool) -> None:
        self.name = name
        self.max_batch = max_batch
        self.always_full = always_full or max_batch == 1
        self.size = 1
        """of the next batch of retries"""
        self.outage = False
        self.just_succeeded = False
        self.failed_alone = 0
        """calls with one message since the latest success"""
        self.died_alone = 0
        """how many of them were last attempts"""
        self.warned = False

    def limit(self, message: Message) -> int:
        """Returns the size of the largest batch that a message may be in."""
        if self.always_full:
            return self.max_batch
        if is_last_retry(message):
            return 1
        return self.size if is_retry(message) else self.max_batch

    def succeeded(self, batch: list[Message]) -> None:
        """Takes note of a call that has returned, or raised a BatchError, which leaves nothing to isolate."""
        self.just_succeeded = True
        self.failed_alone = self.died_alone = 0
        if retries := sum(map(is_retry, batch)):
            self.size = self.max_batch if self.outage else min(self.max_batch, self.size + retries)

    def failed(self, batch: list[Message]) -> None:
        """Takes note of a call that has failed as a whole."""
        if self.always_full:
            return
        self.size = 1
        if len(batch) == 1:
            self._failed_alone(batch[0])
        elif self.just_succeeded:
            self.outage = False
        self.just_succeeded = False

    def _failed_alone(self, message: Message) -> None:
        self.failed_alone += 1
        self.died_alone += is_last_retry(message)
        self.outage = self.outage or self.failed_alone >= OUTAGE_AFTER
        if self.outage:
            self.size = self.max_batch
        # One poison message that fails again and again is no reason to warn.
        if self.died_alone >= OUTAGE_AFTER and not self.warned:
            self.warned = True
            log.warning(LAST_ATTEMPTS_WARNING, self.name)


def is_retry(message: Message) -> bool:
    return message.attempt > 1


def is_last_retry(message: Message) -> bool:
    """Is true for every retry if the broker is older than 1.9.0."""
    return message.attempt > 1 and not message.fields.get("moreAttempts")
