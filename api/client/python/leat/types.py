"""The JSON of the HTTP API. Generated: go test ./cmd/leat/internal/repocheck -run TestDocsGenerated -update"""

from __future__ import annotations

from datetime import timedelta
from typing import Any, Literal, NotRequired, TypedDict


class AMQPSpec(TypedDict):
    arguments: NotRequired[Any]
    """a JSON object, such as {\"x-queue-type\": \"quorum\"}"""
    autoDelete: NotRequired[bool]
    durable: NotRequired[bool]
    """default true"""
    fallback: NotRequired[str]
    """channel of the dead-letter or alternate exchange; it is connected when an AMQP client declares it"""
    internal: NotRequired[bool]
    policyArguments: NotRequired[Any]
    """arguments that a RabbitMQ policy replaces with values that no setting expresses, such as a length of 0"""
    vhost: NotRequired[str]
    """the only virtual host in which AMQP clients find the channel; default: each one whose prefix its name has"""


class AcceptErasedFrame(TypedDict):
    type: Literal["acceptErased"]


class AcceptTryFrame(TypedDict):
    had: NotRequired[list[int]]
    """the partitions of which the subscriber has received messages on earlier connections; without a group, the partition is 0"""
    type: Literal["acceptTry"]


class AckFrame(TypedDict):
    lease: NotRequired[str]
    """lease of the message, in a group"""
    offset: int
    """offset of a message; this message and all that were delivered before it by the same lease are processed"""
    type: Literal["ack"]


class Alert(TypedDict):
    count: int
    """number of all findings"""
    findings: list[Finding]
    """up to 10, or to the limit of the request; the worst first"""
    name: str
    """name of the rule in Prometheus"""
    notice: NotRequired[bool]
    """true: it needs attention, but may be intended or harmless, so leat doctor passes"""
    title: str


class AlignRequest(TypedDict):
    generation: NotRequired[int]
    """generation of the point in which that batch was delivered"""
    locked: NotRequired[list[int]]
    """the rows that the caller locked before it read them"""
    next: NotRequired[list[StoredOffset]]
    """the first message of each partition in the batch that the caller is about to apply"""
    offsets: NotRequired[list[StoredOffset]]
    """all rows that the read model has for this point"""
    parked: NotRequired[int]
    """instead of next: the offset of a parked message that the caller is about to apply. The response has discard while the point has yet to pass it again"""


class Alignment(TypedDict):
    discard: NotRequired[bool]
    """true: do not apply the batch, because the point has moved since its delivery"""
    lock: NotRequired[list[int]]
    """the check is unfinished: commit, lock these rows, and repeat the request"""
    mismatch: NotRequired[str]
    """why the projector has to end"""
    repeats: NotRequired[bool]
    """true: the batch begins with messages that are applied, as is normal after the point has begun to hold a key"""
    store: NotRequired[list[StoredOffset]]
    """new values for locked rows"""
    warning: NotRequired[str]
    """for the projector's log: why the broker has moved the point, or what a new read model will lack"""


class Applied(TypedDict):
    actor: NotRequired[str]
    at: str
    drift: int
    """how many channels, links, relays, mirrors, schedules and users differ from it now"""
    position: int
    """of its config.applied event, which holds the configuration"""
    replacesStartupFile: NotRequired[bool]
    """this broker was started with another file in --config, which is not in effect"""


class Archive(TypedDict):
    damagedFiles: NotRequired[int]
    """files that are missing or damaged, and have not been repaired"""
    failure: NotRequired[str]
    """why the last run has failed"""
    files: int
    """files of events in the archive"""
    intervalSeconds: float
    """how long an event normally waits for the archive at most"""
    lagSeconds: float
    """age of the oldest event that the archive lacks; 0 if it lacks none"""
    lastErasureEnd: NotRequired[int]
    """the greatest end of those erasures; one with a greater end is complete"""
    location: str
    """a directory, or s3://bucket/prefix"""
    needsTakeover: NotRequired[bool]
    """true: the database is a copy, and does not write to the archive until it takes it over"""
    pendingErasures: int
    """erasures that have yet to reach the archive"""
    to: int
    """the archive has the log up to this position, and retention drops nothing after it"""


class ArchiveResult(TypedDict):
    position: int
    """position of the log.archived event"""
    receipt: NotRequired[str]
    """with erased: a note that confirms the file to an archive which gets no further events; signed if the broker has a key"""


class ArchivedMessage(TypedDict):
    channel: NotRequired[str]
    """of an effect"""
    effect: NotRequired[bool]
    """whether the selected messages have caused it, so that it is erased only with withEffects"""
    messageId: int

ArchivedRange = TypedDict(
    "ArchivedRange",
    {
        # digest of the seal that ends there
        "digest": "str",
        # the file was rewritten without the messages that were erased up to this position; then the range may have left the log
        "erased": "NotRequired[int]",
        "events": "int",
        "file": "str",
        "from": "int",
        # digest of the file, in hexadecimal
        "sha256": "str",
        # last position; a seal ends there
        "to": "int",
    },
)


class AssignedFrame(TypedDict):
    leases: list[str]
    """all partitions that the member has now; other members get the messages of all other partitions"""
    type: Literal["assigned"]


class AutoCommitFrame(TypedDict):
    type: Literal["autoCommit"]


class Backfill(TypedDict):
    done: int
    """positions of the log that it has covered"""
    name: str
    total: int
    """positions of the log that it has to cover"""


class Backlog(TypedDict):
    consumers: int
    """consumers that are connected to any broker; polls do not count"""
    dead: int
    delayed: int
    deliveryRate: NotRequired[float]
    """the queue's rate limit, in deliveries per second"""
    error: NotRequired[str]
    """the commonest error, while an alert reports failing attempts, for a user who may read the queue"""
    expired: NotRequired[int]
    """messages that expired in the last 10 minutes, unless the queue only serves to delay them"""
    failed: NotRequired[int]
    """attempts that failed in the last 10 minutes"""
    forwardsDead: NotRequired[bool]
    """true: dead letters move to another channel, as in a retry loop, and do not stay in the queue"""
    idleSeconds: NotRequired[float]
    """time since a consumer last took or settled a message; absent if none has, or if no message is ready"""
    inFlight: int
    oldestMessageId: NotRequired[int]
    """the ready message that has waited longest"""
    paused: NotRequired[bool]
    queue: str
    ready: int
    retrying: NotRequired[int]
    """those of the delayed messages that have failed before, and wait for their next attempt"""
    throttled: NotRequired[bool]
    """true: messages wait because of deliveryRate, so more consumers would not help"""
    waitSeconds: float
    """time since that message was published, or since its delay or backoff ended"""


class Broker(TypedDict):
    id: str
    """the host name and a random part; new at each start"""
    since: str


class CancelRequest(TypedDict):
    dryRun: NotRequired[bool]
    """whether to count the messages only, and change nothing"""
    routingKey: str
    """must not be empty"""
    toId: NotRequired[int]
    """only messages up to this id, such as the toId of a dry run; default: all"""


class CancelResult(TypedDict):
    cancelled: int
    """number of messages that were removed, including those that a circuit held; 0 if none was waiting"""
    event: NotRequired[int]
    """position of the last message.purged event of the command; absent if it has removed nothing"""
    held: NotRequired[int]
    """only in a dry run: those of them that circuits hold"""
    inFlight: NotRequired[int]
    """number of the key's messages that were left, because consumers have them; not counted by a transaction that also publishes to the queue"""
    toId: NotRequired[int]
    """only in a dry run: as toId, it keeps the command from taking later messages"""
    warning: NotRequired[str]
    """present if inFlight is"""

ChainFault = TypedDict(
    "ChainFault",
    {
        "detail": "str",
        # number of events that are there now
        "found": "int",
        # first position where the fault may be
        "from": "int",
        # changed, removed or added: there are other, fewer or more events than were sealed; seal: no sealer wrote this seal; link: the seal does not continue the seal before
        "kind": "Literal[\"changed\", \"removed\", \"added\", \"seal\", \"link\"]",
        # position of the log.sealed event that shows the fault
        "seal": "NotRequired[int]",
        # number of events that were sealed there
        "sealed": "int",
        # last position where the fault may be
        "to": "int",
    },
)

ChainPage = TypedDict(
    "ChainPage",
    {
        # bytes that were digested
        "bytes": "int",
        # digest of the last seal of this part
        "digest": "str",
        # number of events whose fields an erasure has rewritten
        "erasedEvents": "NotRequired[int]",
        # the message.erased events of this part, and those that account for its rewritten fields
        "erasures": "NotRequired[list[int]]",
        # number of events that were digested
        "events": "int",
        # parts of the log that are not as they were sealed
        "faults": "list[ChainFault]",
        # first position of this part of the log
        "from": "int",
        # true: a seal of this part has the expected digest
        "met": "bool",
        # first and last positions of the gaps of the log that begin in this part
        "missing": "NotRequired[list[list[int] | None]]",
        # absent at the end of the chain
        "nextCursor": "NotRequired[str]",
        # digest of the seal before this part; zeros at the beginning of the chain
        "previous": "str",
        # position of the log.sealed event of the last seal
        "seal": "NotRequired[int]",
        # number of seals that were verified
        "seals": "int",
        "settledPosition": "int",
        # last position that the last seal of this part covers; less than from if there are no more seals
        "to": "int",
    },
)


class Change(TypedDict):
    action: Literal["create", "change", "delete", "keep"]
    """keep: the configuration does not list it any more; with prune, it would be deleted"""
    dropped: NotRequired[int]
    """how many messages the change removes; this needs force"""
    kind: Literal["channel", "link", "relay", "mirror", "schedule", "user", "vhost", "point"]
    name: str
    """of a link: its channels and its match; of a point: its stream and its name"""
    refused: NotRequired[list[ProblemItem]]
    """why this is impossible; then nothing of the configuration can be applied"""
    settings: NotRequired[list[SettingChange]]
    """settings that change; of a new thing: those that are not the default"""
    warning: NotRequired[str]
    """about settings that are seldom meant together, such as versioned and retention, and about where a new point or mirror starts"""


class Channel(TypedDict):
    counts: NotRequired[Counts]
    """messages of a queue by state; only in responses to GET"""
    declaredAt: str
    dropped: NotRequired[int]
    """how many messages the new limit or retention removes; only in responses to PATCH"""
    epoch: int
    """tells this channel from an earlier one of the same name"""
    kind: Literal["queue", "stream", "exchange"]
    mode: NotRequired[Literal["standard", "fifo"]]
    """mode of a queue"""
    name: str
    policy: NotRequired[Policy]
    """settings of the channel"""
    rates: NotRequired[Rates]
    """only in the list of channels, with rates=true; absent if the user may not read the channel, or if the statistics are more than a minute behind"""
    stream: NotRequired[StreamStatus]
    """offsets and size of a stream; only in responses to GET"""
    type: NotRequired[Literal["direct", "fanout", "topic", "headers"]]
    """type of an exchange"""
    warning: NotRequired[str]
    """about settings that are seldom meant together, such as versioned and retention; only in responses to PUT and PATCH"""


class ChannelDeletion(TypedDict):
    effects: list[DeletionEffect]
    messages: int
    """messages that the channel holds, including dead letters"""
    needsForce: bool
    """true: the channel holds messages or takes dead letters, so a deletion without force is refused"""


class ChannelEffects(TypedDict):
    channel: NotRequired[str]
    """absent for the sum of the channels that the user may not read"""
    messages: int
    """an effect that names several selected messages counts for each of them"""


class ChannelList(TypedDict):
    channels: list[Channel]
    counts: NotRequired[Counts]
    """of all channels that the parameters select: the numbers of their messages together, and the greatest ages"""
    nextCursor: NotRequired[str]
    """absent on the last page"""
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, apart from further pages"""
    total: NotRequired[int]
    """number of all channels that the parameters select"""


class ChannelPatch(TypedDict):
    policy: NotRequired[PolicyPatch]


class ChannelSpec(TypedDict):
    amqp: NotRequired[AMQPSpec]
    """what AMQP clients must say to declare the channel again; an existing channel keeps its own"""
    kind: NotRequired[Literal["queue", "stream", "exchange"]]
    """kind of the channel; default queue"""
    mode: NotRequired[Literal["standard", "fifo"]]
    """mode of a queue; default standard"""
    policy: NotRequired[PolicyPatch]
    """settings of a queue; streams and exchanges have only some of them"""
    type: NotRequired[Literal["direct", "fanout", "topic", "headers"]]
    """type of an exchange, which fixes the match type of its links"""


class Check(TypedDict):
    alert: NotRequired[str]
    """the alert rule that has found the problem; if ok is true, the problem is a notice"""
    detail: NotRequired[str]
    mend: NotRequired[str]
    """SQL, or a command of leat, that fixes the problem"""
    name: str
    ok: bool


class Circuit(TypedDict):
    coolDown: str
    """time after which an open circuit is half-open, and delivers one message as a probe; 0s: never. A new value holds for circuits that open later"""
    enabled: bool
    """whether dead letters open the circuit breaker of their routing key, which dead-letters all other messages of the key"""
    skipExpired: NotRequired[bool]
    """with deadLetterExpired: whether a routing key goes on when one of its messages expires, instead of waiting for an operator. A new value holds for messages that expire later"""
    threshold: int
    """number of dead letters in a row that open the circuit of a routing key"""


class CircuitCounts(TypedDict):
    failed: int
    """dead letters that died for a reason of their own, and block the key"""
    held: int
    """dead letters that only wait behind the circuit"""
    heldExpired: int
    """those of held whose TTL has ended; they expire when they return, unless the circuit is closed with renewTtl"""
    nextExpiryAt: NotRequired[str]
    """when the TTL of the next held message ends"""
    skipped: int
    """dead letters that the key has left behind; closing the circuit leaves them, unless exceptSkipped is false"""
    skippedExpired: int
    """those of skipped that would expire in the same way"""


class CircuitPage(TypedDict):
    circuits: list[KeyCircuit]
    nextCursor: NotRequired[str]
    """absent on the last page"""


class CircuitPatch(TypedDict):
    coolDown: NotRequired[str | timedelta]
    """time after which an open circuit is half-open, and delivers one message as a probe; default 5m; 0s: never. A new value holds for circuits that open later"""
    enabled: NotRequired[bool]
    """whether dead letters open the circuit breaker of their routing key, which dead-letters all other messages of the key; default true"""
    skipExpired: NotRequired[bool]
    """with deadLetterExpired: whether a routing key goes on when one of its messages expires, instead of waiting for an operator. A new value holds for messages that expire later; default false"""
    threshold: NotRequired[int]
    """number of dead letters in a row that open the circuit of a routing key; default 1"""


class CircuitResult(TypedDict):
    changed: bool
    """false: the circuit was in this state before"""
    expired: NotRequired[int]
    """close: messages that have expired instead of being recovered, because their TTL had ended. With deadLetterExpired, they are skipped dead letters now"""
    messages: int
    """open: messages that were dead-lettered; close: messages that were recovered, and wait for their delivery"""
    remaining: NotRequired[int]
    """close: dead letters that the key still has; newer messages overtake them until they are recovered"""
    skipped: NotRequired[int]
    """close: those of messages that had been skipped"""
    warning: NotRequired[str]
    """close: present if the queue's deadLetterRetention will remove the remaining dead letters of a close with recover: false"""


class CloseCircuitRequest(TypedDict):
    exceptSkipped: NotRequired[bool]
    """default true: the skipped dead letters stay; false recovers them too, although newer messages may have superseded them"""
    letExpire: NotRequired[bool]
    """close even if the key's newest message expires while an older one is delivered; without this or renewTtl, that fails with would_expire"""
    recover: NotRequired[bool]
    """default true: the key's failed and held messages return to the queue, in order and before newer messages; false abandons them, as skipped dead letters"""
    renewTtl: NotRequired[bool]
    """held messages get the queue's messageTtl, if any, instead of the TTL that they have kept, so that none expires now; needs recover"""


class CloseCircuitsRequest(TypedDict):
    allPages: NotRequired[bool]
    """go on to the last circuit in this request"""
    cursor: NotRequired[str]
    """nextCursor of the previous page"""
    dryRun: NotRequired[bool]
    """whether to count the circuits and their messages only, and change nothing"""
    exceptSkipped: NotRequired[bool]
    """default true: the skipped dead letters stay; false recovers them too, although newer messages may have superseded them"""
    letExpire: NotRequired[bool]
    """close even if the key's newest message expires while an older one is delivered; without this or renewTtl, that fails with would_expire"""
    limit: NotRequired[int]
    """most circuits of a page; default 100"""
    openedBefore: NotRequired[str]
    """only circuits that were opened before this time, such as the countedAt of a dry run. Opening one again by hand counts, but a failed probe does not"""
    recover: NotRequired[bool]
    """default true: the key's failed and held messages return to the queue, in order and before newer messages; false abandons them, as skipped dead letters"""
    renewTtl: NotRequired[bool]
    """held messages get the queue's messageTtl, if any, instead of the TTL that they have kept, so that none expires now; needs recover"""
    routingKeys: NotRequired[list[str]]
    """only the circuits of these keys"""


class CloseCircuitsResult(TypedDict):
    busy: int
    """circuits that stay as they were, because an open transaction holds their routing key"""
    closed: int
    """circuits that were closed"""
    countedAt: NotRequired[str]
    """only in a dry run: as openedBefore, it keeps the command from closing later circuits"""
    expired: int
    """messages that have expired instead, because their TTL had ended"""
    messages: int
    """messages that were recovered, and wait for their delivery"""
    nextCursor: NotRequired[str]
    """absent on the last page"""
    nextExpiryAt: NotRequired[str]
    """only in a dry run: when the TTL of the next held message ends"""
    remaining: int
    """dead letters that the keys of the closed circuits still have"""
    skipped: int
    """those of messages that had been skipped"""
    warning: NotRequired[str]
    """present if the queue's deadLetterRetention will remove the remaining dead letters of a close with recover: false"""
    wouldExpire: NotRequired[int]
    """circuits that stay as they were, because their key would end on an older message; they need renewTtl, letExpire or recover: false"""


class CommitFrame(TypedDict):
    epoch: NotRequired[int]
    """epoch of the offset; the commit is refused if the stream has another epoch now"""
    lease: NotRequired[str]
    """lease of the message, in a group; the commit is refused if another member has the partition now"""
    offset: int
    """offset of a message, or next-1; this message and all that were delivered before it by the same lease are processed"""
    type: Literal["commit"]


class CommittedFrame(TypedDict):
    lease: NotRequired[str]
    """lease of the commit"""
    offset: int
    """offset of the commit; this message and all earlier ones of the same lease are committed"""
    type: Literal["committed"]


class Configuration(TypedDict):
    channels: NotRequired[dict[str, ChannelSpec]]
    """queues, streams and exchanges by name"""
    links: NotRequired[list[LinkSpec]]
    """links between channels"""
    mirrors: NotRequired[dict[str, MirrorSpec]]
    """mirrors by name"""
    points: NotRequired[list[PointSettings]]
    """replication points of streams"""
    relays: NotRequired[dict[str, RelaySpec]]
    """relays by name"""
    schedules: NotRequired[dict[str, ScheduleSpec]]
    """schedules by name"""
    users: NotRequired[dict[str, UserSettings]]
    """users by name; their passwords and tokens are never in a configuration"""
    vhosts: NotRequired[dict[str, VHostSpec]]
    """AMQP virtual hosts by name, with their permissions and policies"""


class Connection(TypedDict):
    client: str
    """address from which the consumer is connected"""
    heldSince: NotRequired[str]
    """when the connection got the oldest of these messages"""
    inFlight: NotRequired[int]
    """messages that the connection has; absent unless it has had one of them for some seconds"""
    prefetch: int
    """how many messages the consumer may have at once; 65535 if it set no limit"""
    since: str


class ConsumerActivity(TypedDict):
    acked: int
    channel: str
    connections: NotRequired[list[Connection] | None]
    """through which the consumer gets messages now; a consumer that polls has none. For a queue, each broker tells the first hundred"""
    consumer: str
    """name of the consumer in the log; empty if it is not known"""
    delivered: int
    """messages that the consumer got"""
    failed: int
    """messages that the consumer nacked, for a retry or as dead letters"""
    firstSeen: str
    heldSince: NotRequired[str]
    """when the consumer got the oldest of these messages"""
    inFlight: NotRequired[int]
    """messages that the consumer has now; absent while the queue views are rebuilt"""
    lastSeen: str
    oldestMessageId: NotRequired[int]
    """the message that the consumer has had longest"""
    released: int


class ConsumerList(TypedDict):
    consumers: list[ConsumerActivity]
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, apart from further pages"""
    position: int
    """the list includes at least all events up to this position"""


class ConsumingFrame(TypedDict):
    causes: NotRequired[bool]
    """true: the broker accepts causedBy in a publish"""
    consumer: str
    flow: NotRequired[bool]
    """true: the broker accepts FlowFrames"""
    lease: str
    log: NotRequired[str]
    """ID of the log that the receipts and message IDs belong to"""
    mode: Literal["standard", "fifo"]
    prefetch: int
    """how many deliveries may be outstanding"""
    queue: str
    snooze: NotRequired[bool]
    """true: the broker accepts a delay in a release"""
    stacks: NotRequired[bool]
    """true: the broker accepts a stack in a nack"""
    type: Literal["consuming"]
    working: NotRequired[bool]
    """true: the broker accepts WorkingFrames"""


class Copy(TypedDict):
    id: str
    """a random id; a failover keeps it, and a restored dump or a branch gets a new one"""
    needsTakeover: bool
    """true: the original may still be running, so this database writes neither to its mirrors' targets nor to its archives"""
    position: NotRequired[int]
    """position of the log.restored event with which this copy began; absent for an original"""
    takenOverAt: NotRequired[str]
    """when an operator last declared that this database replaces its original"""


class CorrectRequest(TypedDict):
    contentType: NotRequired[str]
    """default: that of the dead letter; application/octet-stream if that is JSON and the new payload is not"""
    headers: NotRequired[Any]
    """a JSON object that replaces all headers"""
    payload: NotRequired[Any]
    """any JSON value, kept byte for byte"""
    payloadBase64: NotRequired[str]
    """any bytes, in base64; instead of payload"""
    routingKey: NotRequired[str]
    to: NotRequired[str]
    """channel that gets the correction, and copies it along its links; default: the dead letter's queue, without its links"""
    ttl: NotRequired[str]
    """TTL of the correction; default 0s: the channel's messageTtl, if any"""


class CorrectResult(TypedDict):
    channel: str
    circuitOpen: bool
    """true: the correction has passed the circuit of its routing key, which still holds back the key's other messages"""
    deadLettered: bool
    """true: the correction or a copy is held as a dead letter behind a circuit: after earlier messages of its key, or in another key or queue"""
    messageId: int
    """the new message"""
    position: int
    """position of the log; a query with this minPosition sees the change"""


class Counts(TypedDict):
    consumers: NotRequired[int]
    """consumers that are connected to any broker; polls do not count"""
    dead: int
    delayed: int
    full: NotRequired[float]
    """share of the limit that is used; 1: the queue is full"""
    inFlight: int
    oldestInFlightSeconds: float
    """time since the oldest delivery that is not settled; 0 if no message is in flight"""
    oldestReadySeconds: float
    """time since the oldest ready message was published; 0 if no message is ready"""
    openCircuits: int
    """routing keys of a FIFO queue whose circuit is not closed"""
    ready: int
    retrying: int
    """those of the delayed messages that have failed before, and wait for their next attempt"""


class Database(TypedDict):
    name: str
    now: str
    """time by the server's clock, which decides about leases, delays, expiry and ages"""
    serverVersion: str
    startedAt: str
    """when the server started"""


class DeadLetterGroup(TypedDict):
    channel: str
    detail: NotRequired[str]
    """reason that the last consumer gave; if the reasons differ in IDs, email addresses or quoted values, each of these is a *"""
    errorClass: NotRequired[str]
    """error class that the last consumer gave"""
    firstAt: str
    """when the first of them was dead-lettered"""
    lastAt: str
    """when the last of them was dead-lettered"""
    lastMessageId: int
    """the newest of the messages"""
    messages: int
    partOf: NotRequired[str]
    """only with by=cause: the detail of the group that was divided, which selects all of its causes"""
    reason: Literal["rejected", "non_retryable", "retries_exhausted", "expired", "circuit_open", "queue_full"]
    routingKey: NotRequired[str]
    """only with by=routingKey"""


class DeadLetterGroups(TypedDict):
    complete: bool
    """false: there are so many dead letters that only some of them were counted"""
    errorQueues: NotRequired[list[ErrorQueue]]
    """the error queues in which failures wait, which the groups do not count; with channel, that queue and those that have its failures. Other filters do not apply. Absent with like"""
    groups: list[DeadLetterGroup]
    """the largest group first"""
    messages: int
    """number of all dead letters that were counted, also of those in groups beyond the limit"""
    nextCursor: NotRequired[str]
    """cursor of the next page; absent on the last. Each page counts again, so a group whose size has changed may be skipped or repeated"""
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, which includes the groups beyond the limit"""


class DeadLetterPage(TypedDict):
    deadLetters: list[StoredMessage]
    errorQueues: NotRequired[list[str]]
    """only if the list is empty, without asOf: the queues to which this queue has moved its dead letters, and where they still wait; without those that the user may not see"""
    nextCursor: NotRequired[str]
    """absent on the last page"""


class DeadLettersFilter(TypedDict):
    detail: NotRequired[str]
    """reason that the last consumer gave, or the detail of a group; \"\": it gave none"""
    diedAfter: NotRequired[str]
    """messages dead-lettered at this time or later"""
    diedBefore: NotRequired[str]
    """messages dead-lettered before this time; those dead-lettered while the request runs are never included"""
    errorClass: NotRequired[str]
    """error class that the last consumer gave; \"\": it gave none"""
    fromId: NotRequired[int]
    """dead letters with this message id or a greater one"""
    reason: NotRequired[Literal["rejected", "non_retryable", "retries_exhausted", "expired", "circuit_open", "queue_full"]]
    routingKey: NotRequired[str]
    """a purge refuses an empty key"""
    toId: NotRequired[int]
    """dead letters with this message id or a smaller one"""
    withoutKey: NotRequired[bool]
    """instead of routingKey: dead letters that have no routing key"""


class DeadLettersPreview(TypedDict):
    circuits: int
    """circuits that block some of them"""
    countedAt: str
    """as filter.diedBefore and openedBefore, it keeps the command from taking later dead letters and circuits"""
    nextExpiryAt: NotRequired[str]
    """when the TTL of the next message ends that those circuits hold"""
    overtaking: NotRequired[int]
    """in a recovery by ids: circuits whose earlier dead letters the messages would pass, which needs overtake"""
    selected: int
    skipped: int
    """those that a FIFO key has gone on without, and that the command would take"""


class DeletionEffect(TypedDict):
    detail: str
    """the consequence, as a sentence"""
    kind: Literal["messages", "publishers", "consumers", "point", "link", "schedule", "mirror", "relay", "deadLetters", "parking"]
    name: NotRequired[str]
    """the affected object; absent if the user may not see it"""


class DeliveriesFrame(TypedDict):
    deliveries: list[Delivery]
    type: Literal["deliveries"]


class Delivery(TypedDict):
    alone: NotRequired[bool]
    """push consumers: a consumer was lost while it handled this message. Handle it alone, so that another crash counts only for its cause"""
    attempt: int
    """1 for the first delivery"""
    causedBy: NotRequired[list[int]]
    """messages that caused this one, or the origin of this copy"""
    channel: str
    contentType: NotRequired[str]
    headers: NotRequired[Any]
    leaseUntil: str
    messageId: int
    moreAttempts: NotRequired[bool]
    """push consumers: this is a retry, and not the last attempt. Give any other retry a batch of its own, so that it cannot become a dead letter because of another message"""
    offset: NotRequired[int]
    """of a message that a replication point has parked: the offset of its original"""
    originMessageId: int
    payload: NotRequired[Any]
    """the published bytes, if they are a JSON value with a JSON content type"""
    payloadBase64: NotRequired[str]
    """the published bytes, if payload is absent or lacks their white space"""
    priority: int
    probeFailed: NotRequired[bool]
    """this is the probe of a circuit, and the previous probe of its key has failed. Give it a batch of its own, so that one poison message cannot keep the circuits of other keys open"""
    publishedAt: str
    publishedTo: NotRequired[str]
    """of a copy: the channel to which the message was published first"""
    receipt: str
    """names this delivery of the message in ack, nack, extend and release"""
    routingKey: str
    suspect: NotRequired[bool]
    """push consumers: a consumer was lost while it had this message, so send a WorkingFrame before handling it"""
    version: NotRequired[int]
    """of a message that a replication point has parked: the version of its original, in a versioned stream"""


class Difference(TypedDict):
    channelId: int
    log: NotRequired[Any]
    """the message by the log"""
    messageId: int
    view: NotRequired[Any]
    """the message in the view"""


class Disk(TypedDict):
    freeBytes: int
    """free part of totalBytes"""
    fullAt: NotRequired[str]
    """when the disk is full if the log goes on growing like this"""
    logBytes: int
    """size of the log with its indexes"""
    logBytesPerDay: int
    """how much the log grows in a day, measured over its last day or longer; 0 if that is not known yet"""
    low: bool
    """true while publishes are refused with disk_low, because the disk is almost full"""
    reserveBytes: int
    """publishes are refused while less than this is free; 0 if the broker does not know the disk"""
    totalBytes: int
    """size of the disk of an embedded PostgreSQL, or --disk-budget; 0 if the broker does not know it"""


class Edge(TypedDict):
    enabled: bool
    """false: all of the links are disabled"""
    links: int
    """number of links; 0: the edge forwards dead letters"""
    match: NotRequired[Literal["all", "exact", "topic", "headers", "unmatched"]]
    """type of the first link's match"""
    pattern: NotRequired[str]
    """pattern of the first link's match"""
    source: str
    target: str


class Empty(TypedDict):
    pass

EraseRequest = TypedDict(
    "EraseRequest",
    {
        # what leat erase --archive has found in an archive for the same request; they are erased or counted with the others
        "archived": "NotRequired[list[ArchivedMessage] | None]",
        # only messages that were published or copied to this channel, which may be deleted; default: all channels
        "channel": "NotRequired[str]",
        # whether to count the messages only, and change nothing
        "dryRun": "NotRequired[bool]",
        # next of an interrupted request; default: the beginning of the log
        "from": "NotRequired[int]",
        # a JSON object: only messages that have these headers with these values, which must not be empty; a number or a boolean also matches its string
        "headers": "NotRequired[Any]",
        # ids of messages, or of copies of them
        "messageIds": "NotRequired[list[int] | None]",
        # why the messages are erased; the log keeps it, without the values that select the messages
        "reason": "NotRequired[str]",
        # instead of a selection, from leat erase --archive: what erased messages that only an archive has may have left in the log
        "residues": "NotRequired[list[Residue] | None]",
        # only messages with this routing key, which must not be empty
        "routingKey": "NotRequired[str]",
        # whether to erase the messages that the selected ones have caused too, directly or not
        "withEffects": "NotRequired[bool]",
        # instead of routingKey: only messages that have no routing key
        "withoutKey": "NotRequired[bool]",
    },
)


class ErasedFrame(TypedDict):
    messages: list[StreamMessage]
    """each replaces the buffered message with its offset, which keeps its lease and its place"""
    type: Literal["erased"]


class Erasure(TypedDict):
    archived: NotRequired[int]
    """further messages that only an archive has: those of the request, or else those of the continuous archive"""
    effects: NotRequired[ErasureEffects]
    """of a dry run, or with withEffects: the messages that the selected ones have caused; absent until it has finished, and if there are none"""
    end: int
    """last position of the log when the request came; later messages stay"""
    finished: bool
    """false: the request still runs; true says nothing of pendingArchives"""
    messages: int
    """published messages whose payloads and headers are gone; for a dry run, messages that would be erased"""
    next: int
    """messages before this position of the log are done"""
    pendingArchives: NotRequired[list[PendingArchive]]
    """nightly archives with events that the log has dropped: the erasure is unfinished until the next leat archive of each, and their messages are not counted"""
    purged: int
    """messages that were removed from queues, copies included"""
    remains: NotRequired[Remains]
    """what the erasure could not reach, or a dry run could not count; absent until it has finished"""
    snapshots: NotRequired[int]
    """how many of these messages are snapshots of entities that contain others; absent until it has finished"""


class ErasureEffect(TypedDict):
    channel: str
    messageId: int


class ErasureEffects(TypedDict):
    complete: bool
    """false: there may be more, because a dry run without withEffects stops at about 10,000, the projection causes is far behind, or the archive could not be searched"""
    count: int
    """with withEffects, they are among the messages of the erasure, or its archived ones"""
    messages: list[ErasureEffect]
    """the first 1000"""


class ErasureProgress(TypedDict):
    done: NotRequired[bool]
    """true: all files are rewritten, so the broker deletes the selection"""
    id: int
    residues: NotRequired[Any]
    """what these messages may have left elsewhere, for the same reason"""
    selected: NotRequired[list[int] | None]
    """messages that the run has found, for the next run if this one is interrupted"""


class ErrorFrame(TypedDict):
    close: NotRequired[int]
    """code with which the broker closes the connection next; absent if the connection stays open"""
    id: NotRequired[int]
    """id of the settlement that was refused"""
    lease: NotRequired[str]
    """lease of the ack or commit that was refused"""
    offset: NotRequired[int]
    """offset of the ack or commit that was refused"""
    problem: Problem
    type: Literal["error"]


class ErrorQueue(TypedDict):
    fix: NotRequired[str]
    """a command of leat that returns the messages that consumers have failed, with the placeholder QUEUE if their queues were deleted; absent if they have only expired or overflowed, or if the user may not see the deleted queue"""
    messages: int
    """all its ready and delayed messages"""
    notForwarded: NotRequired[int]
    """those of messages that no queue has forwarded, such as ordinary publishes"""
    queue: str


class Event(TypedDict):
    actor: NotRequired[str]
    at: str
    channel: NotRequired[str]
    contentType: NotRequired[str]
    data: NotRequired[Any]
    """further data, which depends on the kind of event"""
    delivery: NotRequired[int]
    dueAt: NotRequired[str]
    """the message is not delivered before this time; for a delivery, the end of the lease"""
    expiresAt: NotRequired[str]
    headers: NotRequired[Any]
    kind: str
    messageIds: NotRequired[list[int]]
    """ids of the event's messages; the id of a published message is the position of its event"""
    messageRanges: NotRequired[list[list[int] | None]]
    """pairs of a first and a last message id, instead of messageIds if there are very many"""
    offset: NotRequired[int]
    """offset of the message in a stream; for a batch of copies, offset of the first copy"""
    originMessageIds: NotRequired[list[int]]
    """origins of the messages, if they differ from messageIds"""
    payload: NotRequired[Any]
    """the published bytes, if they are a JSON value with a JSON content type"""
    payloadBase64: NotRequired[str]
    """the published bytes, if payload is absent or lacks their white space"""
    position: int
    priority: NotRequired[int]
    routingKey: NotRequired[str]


class EventPage(TypedDict):
    events: list[Event]
    nextCursor: NotRequired[str]
    """absent on the last page"""
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, apart from further pages"""
    settledPosition: NotRequired[int]
    """with follow=true: newer events are from the next position on"""


class Examination(TypedDict):
    checks: list[Check]
    """one for each thing that is wrong, and one for each thing where nothing is wrong"""
    ok: bool
    """true: nothing is wrong"""


class ExtendFrame(TypedDict):
    id: NotRequired[int]
    """any number; the response repeats it"""
    lease: NotRequired[str]
    """time from now until the leases end; default: the lease of the consumer"""
    receipts: list[str]
    type: Literal["extend"]


class ExtendRequest(TypedDict):
    lease: NotRequired[str]
    """time from now until the leases end; default: the lease of the queue's policy"""
    receipts: list[str]


class FailedMessage(TypedDict):
    code: Literal["message_not_dead", "message_not_found", "unroutable", "busy", "queue_full", "dead_letter_kept", "would_expire"]
    detail: str
    id: int


class FailedReceipt(TypedDict):
    code: Literal["lease_lost", "already_settled", "receipt_unknown"]
    detail: str
    receipt: str


class FailedReturn(TypedDict):
    channel: NotRequired[str]
    """the queue in which it failed; absent if there is none, or if the user lacks the right recover on it"""
    detail: str
    """the reason in words"""
    id: int
    reason: Literal["not_dead_letter", "forbidden", "source_gone", "kept", "delay_queue", "in_flight", "delayed", "dead", "busy", "not_found", "queue_full"]


class Failure(TypedDict):
    channel: str
    dead: int
    """number of messages that became dead letters"""
    failures: int
    """number of attempts that failed"""
    firstAt: str
    lastAt: str
    lastMessage: int
    """newest message that failed for this reason"""
    reason: str
    """the error class that the consumer gave, or else its reason, or else the broker's reason"""
    routingKey: str


class FailureList(TypedDict):
    failures: list[Failure]
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, apart from further pages"""
    position: int
    """the list includes at least all events up to this position"""

FindRequest = TypedDict(
    "FindRequest",
    {
        # search on where positions are missing from the log, instead of events_gone; implied without since and from
        "acrossGaps": "NotRequired[bool]",
        # select all messages of the channels and the period. It needs channels, and cannot be combined with a condition on the messages. A request with neither is refused
        "all": "NotRequired[bool]",
        # beforeId of the response before: leaves out the messages of the event at the position to that it had
        "beforeId": "NotRequired[int]",
        # pattern of the names of channels where the messages were published or copied, and which may be deleted: words with dots between them, where * is one word and # is any number of words; default: all channels that you may read
        "channels": "NotRequired[str]",
        # with ended: only messages that were dead letters then
        "deadLetters": "NotRequired[bool]",
        "dedupId": "NotRequired[str]",
        # only messages that have ended in this state. since and until then refer to their end
        "ended": "NotRequired[Literal[\"acked\", \"dead\", \"discarded\", \"expired\", \"purged\", \"redriven\"]]",
        # first position of the log to search
        "from": "NotRequired[int]",
        # return whole payloads instead of excerpts, and each message's history. At 16 MiB, the search ends as at its limit
        "full": "NotRequired[bool]",
        # names of headers, or paths in them such as customer.id, with the texts of their values. The text of the number 1 is the same as that of the string "1"
        "headers": "NotRequired[dict[str, str]]",
        # a whole value that an index finds: a routingKey or dedupId or, in the archive, the value of any header. Send it before a search by text, to show exact matches at once. It cannot be combined with another condition on the content
        "indexedValue": "NotRequired[str]",
        # maximum number of messages; default 100
        "limit": "NotRequired[int]",
        # paths in a JSON payload, with the texts of their values: {"order.id":"4711"} finds {"order":{"id":4711}}. An element of an array has the path of the array
        "payload": "NotRequired[dict[str, str]]",
        "routingKey": "NotRequired[str]",
        # only messages that came to their channel at this time or later; without since and from, the search covers all history, including the broker's archive
        "since": "NotRequired[str]",
        # words, in any case and order. Each must be in the id of the message, or in its channel, routingKey, dedupId, headers or payload. 4711 finds order-4711, and not 47110
        "text": "NotRequired[str]",
        # last position of the log to search
        "to": "NotRequired[int]",
        # only messages that came before this time
        "until": "NotRequired[str]",
    },
)


class FindScan(TypedDict):
    archiveBytes: NotRequired[int]
    """size of the archive's files among them; absent for a user who may not read all channels"""
    events: int
    """an estimate"""


class Finding(TypedDict):
    detail: str
    firingSeconds: NotRequired[float]
    """by how much a duration exceeds its threshold, which tells new findings from old ones; absent if the rule has no such threshold"""
    fix: NotRequired[str]
    """SQL, or a command of leat, that fixes the problem or shows its cause"""
    labels: NotRequired[dict[str, str]]
    """labels of the alert in Prometheus, such as queue, or stream and point"""
    value: NotRequired[float]
    """what the rule measures, such as seconds, messages or the used part of a limit"""


class Flow(TypedDict):
    behind: NotRequired[Literal["transaction", "projection"]]
    """why the newest effects are missing: a transaction that has published is open, or the projection causes is far behind"""
    messageId: int
    messages: list[FlowMessage]
    """in the order of their ids; the first page has the message and those nearest to it"""
    missing: NotRequired[list[list[int] | None]]
    """first and last positions of the gaps of the log that may have had messages of the flow"""
    nextCursor: NotRequired[str]
    """absent on the last page; a page before that may be short or empty"""
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, apart from further pages"""
    outcome: NotRequired[Literal["finished", "failed", "pending"]]
    """only with wait: what has become of the message and its descendants; pending: the wait ended first"""
    summary: NotRequired[str]
    """only with wait: human-readable; names a message that has failed, with its error, or one that is pending"""
    truncated: bool
    """messages may be missing from all pages, because the flow exceeds a limit, the projection causes is far behind, or the log has a gap"""
    unfinished: NotRequired[list[FlowStep]]
    """only with wait: up to 100 steps, first the failed ones, then the pending ones, then the delayed ones"""


class FlowFrame(TypedDict):
    paused: bool
    """true: the broker delivers no more messages, apart from those on their way; false: it resumes"""
    type: Literal["flow"]


class FlowMessage(TypedDict):
    attempts: int
    """deliveries that count as attempts"""
    cancelled: NotRequired[bool]
    """purged: true if the message was cancelled, by id or by routing key"""
    causedBy: NotRequired[list[int]]
    """causes of a published message; a copy has its parent instead. They may be in no page"""
    channel: str
    deliveredAt: NotRequired[str]
    """time of the first delivery from a queue"""
    erased: NotRequired[bool]
    """true: its content was erased"""
    foreignCauses: NotRequired[ForeignCauses]
    """causes of a published message that belong to another log, where the flow began"""
    forwarded: NotRequired[Forwarded]
    """redriven: present if its queue has moved it to its dead-letter target, and absent if an operator has moved it"""
    messageId: int
    originMessageId: int
    parentMessageId: NotRequired[int]
    """message that this one is a copy or a correction of"""
    preview: NotRequired[str]
    """first 120 bytes of its payload, and … if there are more; absent for binary data"""
    publishedAt: str
    """for a copy, when the copy was made"""
    publisher: NotRequired[str]
    """client that published the message, or whose request made the copy"""
    reason: NotRequired[str]
    """dead: why the message became a dead letter"""
    returned: NotRequired[Returned]
    """present if a return has removed it from an error queue, or has created it"""
    routingKey: str
    settledAt: NotRequired[str]
    """when the message left its queue, or became a dead letter"""
    state: NotRequired[str]
    """as in GET /v1/messages/{id}; absent if the history of the message is too long to be read here"""
    type: NotRequired[str]
    """its header type, ce-type or amqp-type"""
    via: NotRequired[str]
    """how it came from its parent: link, deadLetter, redrive, republish or correction"""


class FlowStep(TypedDict):
    behind: NotRequired[int]
    """ready in a FIFO queue: the delayed or in-flight message of its key that it waits for"""
    behindUntil: NotRequired[str]
    """when that message is due; absent if it is in flight"""
    channel: str
    error: NotRequired[str]
    """why it or its last attempt has failed, or why its point is paused"""
    forwarded: NotRequired[Forwarded]
    """failed: present if its queue has moved it to an error queue"""
    messageId: int
    paused: NotRequired[str]
    """ready: why its queue is paused"""
    point: NotRequired[str]
    state: NotRequired[str]
    """of the message in its queue"""
    status: Literal["failed", "pending", "delayed"]
    """failed: a dead letter, also one that has moved to an error queue, or the point has stopped or parked the message; delayed: on purpose, so it is not awaited. A message in backoff is pending"""


class ForeignCauses(TypedDict):
    log: str
    """ID of the log in which the flow began"""
    messageIds: list[int]
    """IDs of messages in that log"""


class Forwarded(TypedDict):
    error: NotRequired[str]
    """the error class and text that its last consumer gave"""
    outcome: Literal["failed", "returned", "retrying", "delayed"]
    """failed: it went to an error queue, and has failed whatever becomes of the copy; returned: an operator has returned it from there since, so the returned message decides; retrying: it went into a retry loop, or into a delay queue in which it expires; delayed: a delay queue has passed it on"""
    reason: str
    """why the message became a dead letter"""
    to: NotRequired[list[str]]
    """the queues and streams that got a copy, without those that the user may not read"""


class Forwarding(TypedDict):
    channel: str
    """the queue in which it died"""
    detail: NotRequired[str]
    """the reason that its last consumer gave"""
    diedAt: str
    errorClass: NotRequired[str]
    """the error class that its last consumer gave"""
    messageId: int
    """its id in that queue"""
    outcome: NotRequired[Literal["failed", "retrying", "delayed"]]
    """only while the copy is in its queue. failed: this is an error queue for it; retrying: it is in a retry loop, or waits in a delay queue; delayed: a delay queue has passed it on"""
    reason: str
    """why it became a dead letter"""

Found = TypedDict(
    "Found",
    {
        # present if the limit was reached within a batch of copies. To search on, send it along with to = searched - 1
        "beforeId": "NotRequired[int]",
        # true: the whole range is searched; false: the search has reached its limit, still runs, or could not read the archive
        "complete": "bool",
        # first position of the log to search; 0 if the request has no start, and the search has not reached the archive
        "from": "int",
        # the newest first, with excerpts instead of payloads unless the request says full
        "messages": "list[StoredMessage]",
        # first and last positions of the gaps of the log in the range. Their messages are lost, and cannot be found
        "missing": "NotRequired[list[list[int] | None]]",
        # what the response leaves out, apart from further pages
        "omitted": "NotRequired[list[Omission]]",
        # only in the lines of a search that still runs: roughly the time that it has gone back to
        "reached": "NotRequired[str]",
        # only in one early line of a long search by text or payload: how much it has yet to read, unless it reaches its limit
        "scan": "NotRequired[FindScan]",
        # the log is searched from the position to down to this one
        "searched": "int",
        # beginning of the search, if it is a time
        "since": "NotRequired[str]",
        # last position of the log to search
        "to": "int",
    },
)


class HandoverFrame(TypedDict):
    lease: str
    """a lease that the last AssignedFrame no longer had"""
    offset: NotRequired[int]
    """offset to commit first"""
    type: Literal["handover"]


class HeartbeatFrame(TypedDict):
    end: NotRequired[int]
    """streams: offset that the next published message will get"""
    next: NotRequired[int]
    """streams: offset after all messages that were sent or did not match"""
    paused: NotRequired[str]
    """streams: why the point delivers no messages now; a heartbeat follows each change at once. Queues: why the queue is paused; release the messages that no handler has begun"""
    trying: NotRequired[bool]
    """streams: true before the message at which the point has stopped. Acknowledge it as soon as it is processed, which resumes the point, or report its failure"""
    type: Literal["heartbeat"]
    windowFull: NotRequired[bool]
    """streams: true the first time that unacknowledged messages reach windowBytes; from then on, acknowledge each message when it is processed"""


class History(TypedDict):
    events: list[Event]
    lineage: NotRequired[Lineage]
    """the family of the message; only on the first page"""
    messageId: int
    missing: NotRequired[list[list[int] | None]]
    """first and last positions of the gaps of the log since the message was created. Events in them are not shown"""
    nextCursor: NotRequired[str]
    """absent on the last page"""
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, apart from further pages"""
    originMessageId: int


class Holder(TypedDict):
    application: str
    """for a prepared transaction, its name"""
    database: str
    pid: int
    """0 for a prepared transaction"""
    since: NotRequired[str]
    """when the transaction started; absent if the broker's role may not see it"""
    state: str
    user: str


class KeyCircuit(TypedDict):
    admitted: list[int]
    """messages that may pass while the circuit is not closed"""
    changedAt: str
    channel: str
    counts: NotRequired[CircuitCounts]
    """what closing the circuit would recover or let expire; absent if deadLetters is"""
    deadLetters: NotRequired[int]
    """dead letters of the routing key now; absent with asOf, and while the queue views are rebuilt"""
    detail: NotRequired[str]
    """the reason that the last consumer of the message gave, while that is a dead letter; absent if deadLetters is"""
    errorClass: NotRequired[str]
    """the error class that it gave"""
    messageId: NotRequired[int]
    """open: the dead letter that opened the circuit; halfOpen and closing: the probe message"""
    openedAt: str
    probeAt: NotRequired[str]
    """open: when the broker delivers the first dead letter as a probe; absent if it never does"""
    reason: str
    """why the message was dead-lettered, or \"by hand\""""
    routingKey: str
    state: Literal["open", "halfOpen", "closing"]
    """halfOpen: the broker delivers one message as a probe; closing: the circuit closes in a moment, and the dead letters of the key are recovered"""

KeyGap = TypedDict(
    "KeyGap",
    {
        # retention: the stream has trimmed or lost the messages, so the history is incomplete; erasure: they were erased; restore: a restore to an earlier point has undone them
        "cause": "Literal[\"retention\", \"erasure\", \"restore\"]",
        # lowest version of the gap
        "from": "int",
        # with the cause retention: the messages were not trimmed, but were in a gap of the log, as after a restore without a damaged file
        "lost": "NotRequired[bool]",
        # highest version of the gap
        "to": "int",
    },
)


class KeyHead(TypedDict):
    message: NotRequired[StreamMessage]
    """absent if retention has removed it"""
    routingKey: str
    version: int
    """version of the last message of the key, or of its erasure"""


class KeyHeadPage(TypedDict):
    keys: list[KeyHead]
    nextCursor: NotRequired[str]
    """absent on the last page"""


class KeyPage(TypedDict):
    appended: NotRequired[list[Published] | None]
    """with dedupId: the result of that append, if the stream still knows that id"""
    basis: NotRequired[str]
    """with snapshot: an opaque token to store with a snapshot that is derived from this page and the following ones"""
    beforeGap: NotRequired[bool]
    """true if the stream has lost messages in a gap of the log after the last message of the key, so the key may have had later versions"""
    first: int
    """1 if the history has its beginning, also after the key was erased and has begun anew; otherwise the lowest version that is kept"""
    gaps: NotRequired[list[KeyGap] | None]
    """the versions that this page covers and that have no message, in the order of the messages. A page covers the versions from the parameter from up to next"""
    messages: list[StreamMessage]
    next: NotRequired[int]
    """the value of from for the next page; absent on the last page"""
    omitted: NotRequired[list[Omission]]
    """with asOf: a note with the reason undated if version is only an upper bound, because its message is gone"""
    partlyErased: NotRequired[bool]
    """true if some events of the key were erased, so that its history is incomplete. A key that was erased whole begins anew. With snapshot, this covers all versions, and otherwise those of the page"""
    snapshotValid: NotRequired[bool]
    """with snapshot: true if the messages follow it; otherwise it is outdated, and they begin with the oldest"""
    version: int
    """current version of the key; 0 if it has never had a message"""


class KeyVersion(TypedDict):
    routingKey: str
    version: int
    """version of the last message of the key, or of its erasure"""


class Latencies(TypedDict):
    count: int
    """number of messages; 0: there are no percentiles"""
    maxSeconds: float
    p50Seconds: float
    p90Seconds: float
    p99Seconds: float


class Limit(TypedDict):
    bytes: int
    """how many bytes of payloads may wait in a queue; 0: no limit"""
    messages: int
    """how many messages may wait in a queue; 0: no limit"""
    overflow: Literal["reject", "deadLetterOldest", "dropOldest"]
    """what a full queue does: reject refuses publishes; deadLetterOldest makes dead letters of its oldest messages; dropOldest removes them, or sends them to deadLetterTo"""


class LimitPatch(TypedDict):
    bytes: NotRequired[int]
    """how many bytes of payloads may wait in a queue; default 0: no limit"""
    messages: NotRequired[int]
    """how many messages may wait in a queue; default 0: no limit"""
    overflow: NotRequired[Literal["reject", "deadLetterOldest", "dropOldest"]]
    """what a full queue does: reject refuses publishes; deadLetterOldest makes dead letters of its oldest messages; dropOldest removes them, or sends them to deadLetterTo; default reject"""


class Lineage(TypedDict):
    foreignCauses: NotRequired[ForeignCauses]
    """causes of the origin that belong to another log"""
    messageId: int
    messages: list[LineageMessage]
    """the origin and its copies as a tree, depth first; copies of one message are in the order of their ids"""
    missing: NotRequired[list[list[int] | None]]
    """first and last positions of the gaps of the log since the origin was published. Events and copies in them are not shown"""
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, apart from further pages"""
    originMessageId: int
    pointFailures: NotRequired[list[FlowStep]]
    """only from GET /v1/messages/{id}/lineage: up to 100 replication points that are retrying one of the messages, have parked it, or have stopped at or before it"""
    truncated: bool
    """parts were left out; the messages that they belong to have nextCopies or nextEvents"""


class LineageMessage(TypedDict):
    cause: NotRequired[str]
    """why the copy was made: link, deadLetter, redrive or republish; correction: it is a new message that replaces its parent, a dead letter"""
    channel: str
    depth: int
    """level in the tree; 0 for the origin"""
    events: list[Event]
    """events of this message, and the pauses of its queue, without payloads and without the ids of other messages"""
    forwarded: NotRequired[Forwarded]
    """redriven: present if its queue has moved it to its dead-letter target, and absent if an operator has moved it"""
    messageId: int
    nextCopies: NotRequired[str]
    """there may be more copies: the cursor for GET /v1/messages/{messageId}/lineage"""
    nextEvents: NotRequired[str]
    """there are more events: the cursor for GET /v1/messages/{messageId}/history"""
    originMessageId: int
    parentMessageId: NotRequired[int]
    """message that this one is a copy or a correction of; absent for the origin"""
    returned: NotRequired[Returned]
    """present if a return has removed it from an error queue, or has created it"""
    routingKey: str
    state: NotRequired[str]
    """as in GET /v1/messages/{id}; absent if there is a nextEvents"""


class Link(TypedDict):
    declaredAt: str
    enabled: bool
    id: int
    match: Match
    rewriteKey: NotRequired[str]
    source: str
    target: str


class LinkPage(TypedDict):
    links: list[Link]
    nextCursor: NotRequired[str]
    """absent on the last page"""


class LinkPatch(TypedDict):
    enabled: NotRequired[bool]
    rewriteKey: NotRequired[Any]
    """routing key of the copies; null: the key of the message"""


class LinkSpec(TypedDict):
    enabled: NotRequired[bool]
    """default true"""
    match: NotRequired[Match]
    rewriteKey: NotRequired[str]
    """routing key of the copies; default: the key of the message"""
    source: str
    """channel that the link leads from"""
    target: str
    """channel that the link leads to"""


class Log(TypedDict):
    begin: int
    """the log is complete from this position on"""
    partitions: list[LogPartition]
    seal: NotRequired[Seal]
    """the last seal"""
    sealing: NotRequired[bool]
    """true: this broker seals the log periodically"""


class LogCheckpoint(TypedDict):
    checkpoint: str
    """a signed note in the format of c2sp.org/tlog-checkpoint; empty until there is an event to seal"""
    consistency: NotRequired[list[str]]
    """RFC 6962 consistency proof from the size since; absent unless the tree is larger"""
    digest: NotRequired[str]
    """of the seal that has its root; absent if the log has changed"""
    keys: NotRequired[list[str]]
    """public keys of this broker, newest first, and then the same keys under the name of the checkpoint's origin"""
    sinceTo: NotRequired[int]
    """last position that the checkpoint of the size since covers"""
    to: int
    """last position that it covers"""


class LogIdentity(TypedDict):
    copy: NotRequired[bool]
    """true: the database is a restored copy, and has not taken over from its original"""
    id: str
    """16 hexadecimal digits; every copy and restore of the database has the same ID"""
    name: NotRequired[str]
    """what an operator has called the log, such as production"""


class LogName(TypedDict):
    name: str
    """such as production; empty: the log has no name"""

LogPartition = TypedDict(
    "LogPartition",
    {
        # true: the whole partition is archived
        "archived": "bool",
        # bytes on disk, with indexes
        "bytes": "int",
        # estimated number of events; -1 if it is not known yet
        "events": "int",
        # time of the first event
        "firstAt": "NotRequired[str]",
        # first position
        "from": "int",
        # time of the last event
        "lastAt": "NotRequired[str]",
        # name of the table, in the schema leat
        "name": "str",
        # what needs this or an earlier partition; messages, unplaced, stream and dedup keep only their own events
        "pins": "list[LogPin]",
        # true: the whole partition is sealed
        "sealed": "bool",
        # true: no open transaction can add events any more
        "settled": "bool",
        # last position
        "to": "int",
    },
)


class LogPin(TypedDict):
    channel: NotRequired[str]
    position: int
    """first position that is needed"""
    what: str
    """what needs the partition: messages (of a queue, dead letters included), unplaced (messages that are not in their queues yet), stream (messages that it keeps), dedup, republish (of the source channel), checkpoint, projection or mirror (of the log; the name is in channel), archive (a nightly one; its location is in channel); or the state of the partition: open, young, unsealed, unarchived"""


class LogSegments(TypedDict):
    segments: list[Any]
    """hashes and salts for each seal; to is its last position"""


class LogTransactions(TypedDict):
    spans: list[list[int] | None]
    """first and last positions of transactions whose events have different times; neighbours are merged, so that there are at most 1,000"""


class Match(TypedDict):
    headers: NotRequired[Any]
    """headers: a JSON object of names and values. Values are compared with their types, and null stands for any value"""
    mode: NotRequired[Literal["all", "any"]]
    """headers: whether a message needs all of the headers, the default, or any one"""
    pattern: NotRequired[str]
    """exact: the routing key; topic: words with dots between them, where * is one word and # is any number of words; all, headers: the key of an AMQP binding, which routing ignores"""
    type: NotRequired[Literal["all", "exact", "topic", "headers", "unmatched"]]
    """unmatched: messages that match no other link of the source; default: the type that the exchange fixes; otherwise headers with headers, topic with a pattern, or all"""


class Message(TypedDict):
    causedBy: NotRequired[list[int] | None]
    """ids of earlier messages that caused this one. The user needs the right read or consume on their channels"""
    contentType: NotRequired[str]
    """default application/json for payload, and application/octet-stream for payloadBase64"""
    dedupId: NotRequired[str]
    """idempotency key: a repeated publish is deduplicated; the channel remembers the id for its dedupWindow, and unless it begins with leat: also for the causes of the message, and in a versioned stream for its key"""
    delay: NotRequired[str]
    """time from now before which the message is not delivered. A stream accepts neither delay, deliverAt, ttl nor expiresAt"""
    deliverAt: NotRequired[str]
    """time before which the message is not delivered; instead of delay"""
    expectedBasis: NotRequired[str]
    """with expectedVersion: the basis of the load that returned that version. The response is also version_conflict if an erasure or a restore has changed the key's history since, or if the basis is of another stream or log"""
    expectedVersion: NotRequired[int]
    """versioned streams: the version that the routing key must have before this message, 0 for a new key; otherwise the response is version_conflict"""
    expiresAt: NotRequired[str]
    """time at which the message expires; instead of ttl"""
    headers: NotRequired[Any]
    """a JSON object with at most 32 KiB and 32 levels; the broker keeps the names exactly"""
    payload: NotRequired[Any]
    """any JSON value, kept byte for byte"""
    payloadBase64: NotRequired[str]
    """any bytes, in base64"""
    priority: NotRequired[int]
    """messages with a higher priority are delivered first; at most 9, or the queue's maxPriority if that is higher; a FIFO queue and a stream accept 0 only"""
    routingKey: NotRequired[str]
    """at most 255 bytes; FIFO queues keep the order of each key, and links and readers select messages by it"""
    ttl: NotRequired[str]
    """time from now after which the message expires; default 0s: never"""


class MessagePage(TypedDict):
    messages: list[StoredMessage]
    nextCursor: NotRequired[str]
    """absent on the last page"""


class MessagePatch(TypedDict):
    delay: NotRequired[str]
    """time from now before which the message is not delivered; 0s: deliver it now"""
    deliverAt: NotRequired[str]
    """time before which the message is not delivered"""
    priority: NotRequired[int]
    """messages with a higher priority are delivered first; at most 9, or the queue's maxPriority if that is higher; a FIFO queue accepts 0 only"""


class MessagesFrame(TypedDict):
    messages: list[StreamMessage]
    next: int
    """offset after these messages, and after messages that did not match. When the messages are processed, next-1 may be committed, in a group once for each lease"""
    type: Literal["messages"]


class Mirror(TypedDict):
    declaredAt: str
    failedAt: NotRequired[str]
    failure: NotRequired[str]
    """why the mirror has stopped; it retries automatically"""
    lag: int
    """number of messages, or positions of the log, that wait"""
    log: NotRequired[bool]
    lost: NotRequired[int]
    """number of messages, or positions of the log, that retention removed before the target had them"""
    mirror: str
    mirroredAt: NotRequired[str]
    """when next last moved"""
    next: int
    """everything before this offset, or position of the log, is at the target"""
    stream: NotRequired[str]
    """absent for a mirror of the log"""
    target: str


class MirrorList(TypedDict):
    mirrors: list[Mirror]


class MirrorSkip(TypedDict):
    offset: int
    """offset of the next message, or position of the next event"""

MirrorSpec = TypedDict(
    "MirrorSpec",
    {
        # latest leaves out what exists already; default earliest. An existing mirror keeps its offset
        "from": "NotRequired[Literal[\"earliest\", \"latest\"]]",
        # whether all events of the log are copied, instead of a stream
        "log": "NotRequired[bool]",
        # stream whose messages are copied
        "stream": "NotRequired[str]",
        # where the copies go, such as nats://host:4222/STREAM or kafka://host:9092/topic; instead of a password, it has the name of a variable in the environment of the broker: nats+tls://user:LEAT_MIRROR_PASSWORD@host:4222/STREAM
        "target": "str",
    },
)


class NackFrame(TypedDict):
    action: NotRequired[Literal["retry", "deadLetter", "discard"]]
    """default retry"""
    delay: NotRequired[str]
    """retry: delay, instead of the queue's backoff"""
    errorClass: NotRequired[str]
    """machine-readable reason; a class in the queue's nonRetryable list dead-letters the messages at once"""
    id: NotRequired[int]
    """any number; the response repeats it"""
    reason: NotRequired[str]
    """human-readable reason; the log keeps 1,024 bytes of it, and says if it was cut"""
    receipts: list[str]
    stack: NotRequired[str]
    """stack trace and chain of causes; the log keeps 8 KiB of it"""
    type: Literal["nack"]


class NackRequest(TypedDict):
    action: NotRequired[Literal["retry", "deadLetter", "discard"]]
    """default retry"""
    delay: NotRequired[str]
    """retry: delay, instead of the queue's backoff"""
    errorClass: NotRequired[str]
    """machine-readable reason; a class in the queue's nonRetryable list dead-letters the messages at once"""
    reason: NotRequired[str]
    """human-readable reason; the log keeps 1,024 bytes of it, and says if it was cut"""
    receipts: list[str]
    stack: NotRequired[str]
    """stack trace and chain of causes; the log keeps 8 KiB of it"""

NightlyArchive = TypedDict(
    "NightlyArchive",
    {
        # its first position
        "from": "int",
        # how long it has kept a partition that retention would drop but for nightly archives; 0 if it keeps none
        "holdingSeconds": "float",
        # the id in its manifest
        "id": "str",
        # a directory on the host of the last run, or s3://bucket/prefix
        "location": "str",
        # erasures that are unfinished until the next run
        "pendingErasures": "int",
        # when leat archive last ran on it
        "ranAt": "str",
        # it has the log up to this position, and retention drops nothing after it
        "to": "int",
    },
)

NightlyArchiveReport = TypedDict(
    "NightlyArchiveReport",
    {
        # its first position
        "from": "int",
        "location": "str",
        # its last position
        "to": "int",
    },
)


class NightlyErasure(TypedDict):
    due: bool
    """false: the erasure still runs in the log"""
    dueAt: str
    """when it finished in the log, or will count as interrupted"""
    end: int
    """later messages stay"""
    id: int
    reason: NotRequired[str]
    residues: NotRequired[Any]
    """what an interrupted run has reported"""
    selected: NotRequired[list[int] | None]
    """messages that the log or an interrupted run has found"""
    selection: Any
    """what selects the messages"""


class NightlyErasures(TypedDict):
    erasures: list[NightlyErasure]


class NightlyErasuresRequest(TypedDict):
    progress: NotRequired[list[ErasureProgress] | None]


class ObservedFlow(TypedDict):
    lastAt: str
    """when the last effect was published"""
    lastMessageId: int
    """the last effect"""
    messages: int
    """number of effects"""
    source: str
    """channel of the causes"""
    target: str
    """channel to which the effects were published"""


class ObservedFlows(TypedDict):
    complete: bool
    """false: there are more than 1000"""
    flows: list[ObservedFlow]
    """the busiest first"""
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, apart from further pages"""


class Omission(TypedDict):
    detail: str
    """what is left out, and how to get it, in words"""
    parameter: NotRequired[str]
    """the parameter with which another request gets the rest, such as since; absent if there is none"""
    reason: str
    """retention, period (the default one), archive (it cannot be read), limit, gap, rights or unsupported; later releases may add others"""


class Outbox(TypedDict):
    at: str
    """time by the database's clock"""
    name: str
    report: NotRequired[OutboxReport]
    """the last one"""
    reportedAt: NotRequired[str]
    state: Literal["ok", "unreported", "silent", "blocked", "behind"]
    """unreported: no forwarder has ever reported. The last three raise an alert"""
    stream: str
    """where its forwarders record their batches"""
    version: int
    """number of batches that the stream has recorded"""


class OutboxCall(TypedDict):
    at: str
    """time of the call. The event has it as calledAt, and the message in the header leat-outbox-time"""
    client: NotRequired[str]
    """name of the client. The actor becomes the producer, a slash and this name, and the message gets it in the header leat-outbox-client"""


class OutboxReport(TypedDict):
    duplicates: NotRequired[int]
    """rows that the broker has taken for duplicates so far"""
    expired: NotRequired[int]
    """rows that have expired in the outbox so far"""
    failure: NotRequired[str]
    """why the last attempt of a forwarder has failed, unless a row was the cause; only for a user who may read all channels"""
    forwarded: NotRequired[int]
    """rows that were forwarded so far"""
    forwardedUntil: NotRequired[str]
    """every row that was written before this time, by the broker's clock, has left the outbox; absent if no forwarder could tell yet"""
    oldestSeconds: NotRequired[float]
    """age of the oldest of them"""
    refused: NotRequired[int]
    """waiting rows that the broker refuses; each holds back its channel"""
    refusedRows: NotRequired[list[OutboxRow]]
    """the first of them"""
    setAside: NotRequired[int]
    """rows that wait for an operator, because their dedupId was used for other content"""
    setAsideRows: NotRequired[list[OutboxRow]]
    """the first of them"""
    unroutable: NotRequired[int]
    """rows that no link has taken so far"""
    waiting: NotRequired[int]
    """committed rows that have not reached the broker, without those that are set aside"""


class OutboxRow(TypedDict):
    channel: NotRequired[str]
    """absent if the user has no right on it"""
    error: NotRequired[str]
    """absent if the user may not read the channel"""
    row: int
    """its ID in the outbox"""


class Overview(TypedDict):
    alertBacklogs: NotRequired[list[Backlog]]
    """the queues that the findings name"""
    alertLags: NotRequired[list[ReaderLag]]
    """the replication points that the findings name"""
    alerts: list[Alert]
    """the rules of docs/monitoring/alerts.yml whose condition holds now, unless the channel expects that"""
    at: str
    """time by the database's clock"""
    backlogs: list[Backlog]
    """up to 10 queues that hold messages, or whose messages have recently failed or expired: the longest wait first, then the most dead letters"""
    dead: int
    deadLetterBacklogs: NotRequired[list[Backlog]]
    """up to 10 queues with dead letters of any age, the most first"""
    delayed: int
    errorQueues: NotRequired[list[ErrorQueue]]
    """all queues in which messages wait that consumers have failed in other queues, unless those expect LeatFailuresForwarded"""
    expected: NotRequired[list[Alert]]
    """findings that raise no alert, because expectedAlerts or expectedWait declares them normal"""
    expectedErrorQueues: NotRequired[list[ErrorQueue]]
    """the error queues that errorQueues leaves out, because their failures are expected"""
    failing: NotRequired[list[Finding]]
    """up to 10 queues, replication points and outboxes whose attempts fail while none succeeds; without those that have an alert for it, or expect one"""
    inFlight: int
    lags: list[ReaderLag]
    """up to 10 replication points and mirrors that are behind, the oldest unread message first"""
    managed: NotRequired[list[str]]
    """the channels with a finding or with dead letters that the last applied configuration lists; applying it again resets settings that were changed by hand"""
    outboxes: NotRequired[list[Outbox]]
    """all outboxes whose streams the user may read, by name"""
    pausedSchedules: NotRequired[list[str]]
    """the names of all paused schedules"""
    pauses: NotRequired[list[Pause]]
    """all paused queues, replication points and schedules"""
    queues: int
    """number of queues"""
    ready: int
    """ready messages of all queues"""
    retrying: int
    """those of the delayed messages that have failed before, and wait for their next attempt"""


class Pause(TypedDict):
    kind: Literal["queue", "point", "schedule"]
    name: str
    """a point is named stream/point"""
    reason: str


class PendingArchive(TypedDict):
    id: str
    location: str


class Permission(TypedDict):
    channels: str
    """pattern of channel names: words with dots between them, where * is one word and # is any number of words"""
    rights: list[str]
    """some of configure, publish, consume, cancel, recover and read"""


class Plan(TypedDict):
    changes: list[Change]
    position: NotRequired[int]
    """of the config.applied event; absent if nothing was applied, or nothing was to be done"""
    pruneWarning: NotRequired[str]
    """present if a change is delete or keep: pruning also deletes the objects of other files. It tells an operator who applied the configuration last"""
    unmanagedLinks: NotRequired[list[str]]
    """links between the channels of the configuration that no configuration has declared; they stay, even with prune"""
    warnings: NotRequired[list[str]]
    """what the changes do not show, such as objects that are taken over, are deleted with a channel or stay paused, and settings that have no effect"""


class Point(TypedDict):
    createdAt: str
    end: int
    """offset that the stream's next message will get"""
    epoch: int
    expectedWait: NotRequired[str]
    """how long messages may wait for this point before an alert fires; absent: the stream's expectedWait applies"""
    generation: NotRequired[int]
    """changes with each reset or skip, with match, partitions, singleActive and holdKeys, and when a key becomes held"""
    heldKeys: NotRequired[int]
    """number of such keys. With 1000, the point stops at the next message that it gives up on"""
    holdKeys: NotRequired[bool]
    """while parkIn has a message of a routing key, the point parks that key's later messages too"""
    lag: int
    """number of messages from next on that the stream still keeps; for a group, some of them may be committed. With a filter, those among the first 1000 that do not match are left out"""
    lagSeconds: float
    """age of the oldest message that is not committed; 0 if there is none"""
    lost: NotRequired[int]
    """number of messages from next on that retention has removed; readers get offset_gone until the point is reset"""
    match: NotRequired[Match]
    """filter of the point; absent: all messages"""
    maxAttempts: NotRequired[int]
    """reported failures after which the point gives up on a message"""
    members: list[PointMember]
    """consumers that read with the point now"""
    next: int
    """offset where a subscriber resumes; for a group, the lowest one of its partitions"""
    outcome: NotRequired[Literal["committed", "parked", "skipped"]]
    """only with minOffset: what the point did with that message. It is also skipped if the point was created or reset past it. The read model lacks a message that was parked or skipped"""
    parkIn: NotRequired[str]
    """queue for such messages; absent: the point stops at them"""
    partitions: NotRequired[list[PointPartition]]
    """partitions of a group"""
    paused: NotRequired[str]
    """why the readers get no messages now; absent while they get them"""
    point: str
    retry: NotRequired[Retry]
    """backoff between attempts"""
    retrying: NotRequired[list[PointRetry]]
    """failed messages that the point is retrying, at most one for each partition; absent while it is paused"""
    singleActive: NotRequired[bool]
    """one reader is active, and the others wait. members has only those with a partition"""
    stoppedAt: NotRequired[PoisonMessage]
    """the message at which the failure policy has stopped the point; paused has its error"""
    stream: str
    warning: NotRequired[str]
    """only after a reset or the creation: it returns to parked or skipped messages, which a projector may not apply"""


class PointCommit(TypedDict):
    epoch: NotRequired[int]
    """epoch of the stream; the commit is refused if the stream has another epoch now"""
    generation: NotRequired[int]
    """generation of the point from the subscription that delivered the message; the response is point_moved if the point has another one now"""
    lease: NotRequired[str]
    """lease of the message, for a member of a group. The commit moves only this partition, and is refused if another member has the partition now"""
    offset: int | None
    """offset of the last message that was processed"""
    reader: NotRequired[str]
    """reader from the subscription that delivered the message; the response is point_taken if another one has taken over the point"""


class PointFailure(TypedDict):
    generation: NotRequired[int]
    """generation of the point from the subscription that delivered the message; the response is point_moved if the point has another one now"""
    lease: NotRequired[str]
    """lease of the message, for a member of a group"""
    offset: int | None
    """offset of the message; commit those before it first"""
    reader: NotRequired[str]
    """reader from the subscription that delivered the message; the response is point_taken if another one has taken over the point"""
    reason: NotRequired[str]
    """human-readable; the log keeps its first 1000 characters"""
    reportId: NotRequired[int]
    """a random number that makes the request idempotent: repeating the last report with it counts no attempt"""


class PointKeysPage(TypedDict):
    below: int
    """with offsets: the key's messages below this offset belong in the read model, and the projector will apply the others; without: the end of the stream"""
    cursor: str
    """where the next page begins"""
    epoch: int
    erased: NotRequired[list[int]]
    """those of buffered that must not be applied"""
    messages: list[StreamMessage]
    """in the order of the stream, without erased ones and those that the point's filter omits"""
    mismatch: NotRequired[str]
    """why no key can be rebuilt with these offsets"""
    more: NotRequired[bool]
    """true: the pages have not reached below yet"""
    parkedFrom: NotRequired[int]
    """only if the point has a parking queue: the lowest offset at which it can still park a message of the key"""
    partition: int
    """the row of the stored offsets to lock for the key. If another one was locked, begin the transaction again"""
    refusal: NotRequired[Literal["parked", "trimmed"]]
    """why the key's rows have to stay as they are: the parking queue has a message of the key, or retention may have removed one"""
    repeat: NotRequired[bool]
    """true: a message of the key was parked from parkedFrom on. Its repair may have overlapped the transaction, so rebuild the key again"""


class PointKeysRequest(TypedDict):
    allKeys: NotRequired[bool]
    """streams without versions: the page includes the messages of all keys"""
    buffered: NotRequired[list[int]]
    """offsets of the key's messages from earlier pages, to learn which of them are erased now"""
    cursor: NotRequired[str]
    """from the last response; default: the beginning of the stream"""
    key: NotRequired[str]
    """the routing key that is being rebuilt"""
    offsets: NotRequired[list[StoredOffset]]
    """all rows that the read model has for this point, read under the lock on the key's partition"""
    others: NotRequired[list[str]]
    """streams without versions: more keys whose messages the page includes"""
    parkedFrom: NotRequired[int]
    """after the commit: the value in the last response before the lock. The response then only answers repeat"""


class PointMember(TypedDict):
    broker: str
    """id of the broker that the consumer is connected to, as in the status"""
    client: NotRequired[str]
    """name of the consumer in the log: its user, and its Leat-Client header or else its host"""
    member: str


class PointOutcome(TypedDict):
    outcome: Literal["retry", "stopped", "parked"]
    """retry: attempts are left; stopped: the point is paused at the message; parked: parkIn has a copy, and the point has moved on"""
    retryAfterSeconds: NotRequired[float]
    """retry: the backoff before the next attempt"""


class PointPage(TypedDict):
    points: list[Point]


class PointPartition(TypedDict):
    committedAt: str
    member: NotRequired[str]
    """member that reads the partition now"""
    next: int
    partition: int


class PointPatch(TypedDict):
    expectedWait: NotRequired[str]
    """how long messages may wait for this point before an alert fires; 0s: the stream's expectedWait applies. It needs the right configure, whereas the other fields need consume"""
    holdKeys: NotRequired[bool]
    """while parkIn has a message of a routing key, park that key's later messages too, so that they stay in order; default with a new parkIn: whether that is a FIFO queue. The readers connect again"""
    match: NotRequired[Match]
    """new filter, for all messages that are not committed; {} removes it. The readers connect again"""
    maxAttempts: NotRequired[int]
    """reported failures after which the point gives up on a message; 5 for a new point"""
    parkIn: NotRequired[str]
    """queue that gets a copy of such a message, while the point moves on; \"\": the point stops instead"""
    partitions: NotRequired[int]
    """a multiple of the current number. The readers connect again, and each key continues where it was"""
    paused: NotRequired[str | None]
    """why the readers get no messages from now on; \"\": they get them again"""
    retry: NotRequired[RetryPatch]
    """backoff between attempts; the default maxDelay of a point is 30s"""
    singleActive: NotRequired[bool]
    """one reader is active, and the others wait and take over when it leaves. With several partitions, that holds for each of them anyway. The readers connect again"""


class PointRetry(TypedDict):
    attempts: int
    """failed attempts so far"""
    messageId: NotRequired[int]
    """absent if the stream no longer has the message"""
    offset: int
    partition: int
    reason: NotRequired[str]
    """error of the last attempt, as long as the log has it"""
    retryAt: NotRequired[str]
    """end of the backoff; a reader that reconnects tries at once"""

PointSettings = TypedDict(
    "PointSettings",
    {
        # how long messages may wait for this point before an alert fires; default: the stream's expectedWait
        "expectedWait": "NotRequired[str]",
        # where a new point begins; default earliest. An existing point does not move
        "from": "NotRequired[Literal[\"earliest\", \"latest\"]]",
        # while parkIn has a message of a routing key, the point parks that key's later messages too, so that they stay in order; default: as the point has it, or with a new parkIn, whether that is a FIFO queue
        "holdKeys": "NotRequired[bool]",
        # filter for all readers, with a pattern or headers as in a link; default: all messages
        "match": "NotRequired[Match]",
        # reported failures after which the point gives up on a message, 1 to 1000; default 5
        "maxAttempts": "NotRequired[int]",
        # queue that gets a copy of such a message, while the point moves on; default: the point stops
        "parkIn": "NotRequired[str]",
        # 2 to 64 partitions make a consumer group. An existing point can change to a multiple of its number, and ignores a divisor; default: the partitions that the point has, or 1 for a new point
        "partitions": "NotRequired[int]",
        "point": "str",
        # backoff between attempts; the default maxDelay of a point is 30s
        "retry": "NotRequired[RetryPatch]",
        # one reader is active, and the others wait and take over when it leaves. With several partitions, that holds for each of them anyway; false: a new reader ends the one before it; default: as the point has it, or false for a new point
        "singleActive": "NotRequired[bool]",
        "stream": "str",
    },
)


class PointSkip(TypedDict):
    offset: int | None
    """offset of the next message of the point, or of one of its partitions"""
    reason: NotRequired[str]
    """human-readable; the log keeps its first 1000 characters"""

PointSpec = TypedDict(
    "PointSpec",
    {
        # epoch of the offset; the request is refused if the stream has another epoch now
        "epoch": "NotRequired[int]",
        # how long messages may wait for this point before an alert fires; 0s: the stream's expectedWait applies. This also changes an existing point, and needs the right configure too
        "expectedWait": "NotRequired[str]",
        # where the point begins: earliest (the default), latest, an offset, or a time (RFC 3339)
        "from": "NotRequired[str]",
        # a FIFO queue in which the point has to hold keys. The request declares the queue, the point and its parkIn where they are missing, and a new point of one partition is single-active. It is refused if the point parks in another way, or if a configuration declares it without this queue. Only with partitions
        "holdKeysIn": "NotRequired[str]",
        # filter for all readers, with a pattern or headers as in a link. An existing point must have the same one; default: the filter that the point has, or none
        "match": "NotRequired[Match]",
        # 2 to 64 partitions make a consumer group, whose members share the stream by routing key. An existing point may have any multiple of this number; default 1
        "partitions": "NotRequired[int]",
        # true: create the point even if a configuration has pruned it, which is otherwise refused with point_not_found. This is for operators, not for readers
        "recreate": "NotRequired[bool]",
        # true: one reader is active, and the others wait and take over when it leaves. This also changes an existing point
        "singleActive": "NotRequired[bool]",
    },
)

PointStart = TypedDict(
    "PointStart",
    {
        # epoch of the offset; the request is refused if the stream has another epoch now
        "epoch": "NotRequired[int]",
        # leave the point as it is if it has passed from; if only some of its partitions have, that fails with point_moved
        "forwardOnly": "NotRequired[bool]",
        # new start offset: earliest, latest, an offset, or a time (RFC 3339) that is not in the future
        "from": "str",
        # only with earliest: move the partitions that retention has overtaken, and leave the others where they are
        "keepAhead": "NotRequired[bool]",
    },
)


class PoisonMessage(TypedDict):
    messageId: NotRequired[int]
    """absent if the stream no longer has the message"""
    offset: int


class Policy(TypedDict):
    audited: bool
    """whether non-consuming reads are logged as access.read events; only operators may change this"""
    circuit: NotRequired[Circuit]
    """circuit breakers of a FIFO queue"""
    deadLetterExpired: NotRequired[bool]
    """whether expired messages become dead letters"""
    deadLetterKeep: NotRequired[bool]
    """whether a dead letter stays in the queue when deadLetterTo has a copy of it"""
    deadLetterKey: NotRequired[str]
    """routing key of the copies in deadLetterTo; \"\": they keep theirs"""
    deadLetterRetention: NotRequired[str]
    """how long the queue keeps dead letters; 0s: forever"""
    deadLetterTo: NotRequired[str]
    """channel that gets copies of new dead letters; \"\": no channel"""
    dedupWindow: str
    """deduplication window: how long the channel remembers a dedupId, whatever its cause or key"""
    deleteAfter: NotRequired[str]
    """the queue or stream is deleted after this time without use; 0s: never"""
    deliveryRate: NotRequired[float]
    """rate limit: messages per second that a queue delivers; 0: no limit"""
    expectedAlerts: NotRequired[list[str]]
    """alerts that are normal for this channel, such as LeatNoConsumers; they stay visible, but do not fire"""
    expectedWait: NotRequired[str]
    """how long messages may wait, with or without a consumer, before an alert fires; 0s: the usual thresholds"""
    keyConcurrency: NotRequired[int]
    """messages of one routing key that a standard queue has in flight at once; 0: no limit"""
    lease: NotRequired[str]
    """lease of a delivery, unless the poll names another one"""
    limit: NotRequired[Limit]
    """limits on the messages that wait in a queue"""
    maxDeliveries: NotRequired[int]
    """number of failed attempts after which a message becomes a dead letter; 0: never"""
    maxPriority: NotRequired[int]
    """maximum priority in a standard queue; higher ones are capped"""
    messageTtl: NotRequired[str]
    """message TTL, counted from arrival in the queue; an earlier expiry wins; 0s: never"""
    nonRetryable: NotRequired[list[str]]
    """error classes that dead-letter a message without a retry"""
    paused: NotRequired[str]
    """reason for pausing delivery; \"\": not paused"""
    priorityAgeing: NotRequired[str]
    """priority ageing: a waiting message gains one priority level per interval; 0s: never"""
    processingTimeout: NotRequired[str]
    """time after which an attempt fails, however often its lease was extended; 0s: never"""
    producers: list[str]
    """names that may publish to the channel: users, or else names that clients give themselves; none: everybody"""
    publishRate: float
    """rate limit: messages per second that each producer may publish to the channel; 0: no limit"""
    retention: NotRequired[Retention]
    """limits of a stream; the oldest messages that exceed a limit are removed"""
    retry: NotRequired[Retry]
    versioned: NotRequired[bool]
    """whether a stream numbers and indexes the messages of each routing key, for expectedVersion and key reads; it cannot be switched off"""


class PolicyPatch(TypedDict):
    audited: NotRequired[bool]
    """whether non-consuming reads are logged as access.read events; only operators may change this; default false"""
    circuit: NotRequired[CircuitPatch]
    """circuit breakers of a FIFO queue"""
    deadLetterExpired: NotRequired[bool]
    """whether expired messages become dead letters; default false"""
    deadLetterKeep: NotRequired[bool]
    """whether a dead letter stays in the queue when deadLetterTo has a copy of it; default true"""
    deadLetterKey: NotRequired[str]
    """routing key of the copies in deadLetterTo; default \"\": they keep theirs"""
    deadLetterRetention: NotRequired[str | timedelta]
    """how long the queue keeps dead letters; default 0s: forever"""
    deadLetterTo: NotRequired[str]
    """channel that gets copies of new dead letters; default \"\": no channel"""
    dedupWindow: NotRequired[str | timedelta]
    """deduplication window: how long the channel remembers a dedupId, whatever its cause or key; default 10m"""
    deleteAfter: NotRequired[str | timedelta]
    """the queue or stream is deleted after this time without use; default 0s: never"""
    deliveryRate: NotRequired[float]
    """rate limit: messages per second that a queue delivers; default 0: no limit"""
    expectedAlerts: NotRequired[list[str]]
    """alerts that are normal for this channel, such as LeatNoConsumers; they stay visible, but do not fire"""
    expectedWait: NotRequired[str | timedelta]
    """how long messages may wait, with or without a consumer, before an alert fires; default 0s: the usual thresholds"""
    keyConcurrency: NotRequired[int]
    """messages of one routing key that a standard queue has in flight at once; default 0: no limit"""
    lease: NotRequired[str | timedelta]
    """lease of a delivery, unless the poll names another one; default 30s"""
    limit: NotRequired[LimitPatch]
    """limits on the messages that wait in a queue"""
    maxDeliveries: NotRequired[int]
    """number of failed attempts after which a message becomes a dead letter; default 20; 0: never"""
    maxPriority: NotRequired[int]
    """maximum priority in a standard queue; higher ones are capped; default 9"""
    messageTtl: NotRequired[str | timedelta]
    """message TTL, counted from arrival in the queue; an earlier expiry wins; default 0s: never"""
    nonRetryable: NotRequired[list[str]]
    """error classes that dead-letter a message without a retry"""
    paused: NotRequired[str]
    """reason for pausing delivery; default \"\": not paused"""
    priorityAgeing: NotRequired[str | timedelta]
    """priority ageing: a waiting message gains one priority level per interval; default 0s: never"""
    processingTimeout: NotRequired[str | timedelta]
    """time after which an attempt fails, however often its lease was extended; default 0s: never"""
    producers: NotRequired[list[str]]
    """names that may publish to the channel: users, or else names that clients give themselves; default none: everybody"""
    publishRate: NotRequired[float]
    """rate limit: messages per second that each producer may publish to the channel; default 0: no limit"""
    retention: NotRequired[RetentionPatch]
    """limits of a stream; the oldest messages that exceed a limit are removed"""
    retry: NotRequired[RetryPatch]
    versioned: NotRequired[bool]
    """whether a stream numbers and indexes the messages of each routing key, for expectedVersion and key reads; it cannot be switched off; default false"""


class PollRequest(TypedDict):
    ack: NotRequired[list[str]]
    """receipts to acknowledge first, such as those of the previous poll; they never wait for a message"""
    consumer: NotRequired[str]
    """name of the consumer in the log; default: the Leat-Client header, or else the remote host"""
    lease: NotRequired[str]
    """lease of the messages; default: the lease of the queue's policy"""
    max: NotRequired[int]
    """maximum number of messages; large payloads make it fewer. Default: 10, and from a FIFO queue only one of each routing key"""
    routingKeys: NotRequired[list[str]]
    """only messages with these routing keys; an empty list is refused; default: any key"""
    wait: NotRequired[str]
    """long polling: how long to wait for the first message, at most 60s; default 0s"""


class PollResult(TypedDict):
    acked: NotRequired[SettleResult]
    """the result for the receipts in ack, if there were any"""
    deliveries: list[Delivery]


class Problem(TypedDict):
    acked: NotRequired[SettleResult]
    """a poll that failed after its acks took effect: their result"""
    code: str
    """machine-readable; codes are never renamed"""
    current: NotRequired[KeyVersion]
    """version_conflict: the key and its current version"""
    detail: str
    """human-readable explanation"""
    errors: NotRequired[list[ProblemItem]]
    """the invalid fields and items, if any"""
    firstPosition: NotRequired[int]
    """first position that is still in the log"""
    instance: NotRequired[str]
    """path of the request"""
    requestId: NotRequired[str]
    """finds the request in the broker's log"""
    resume: NotRequired[StreamPosition]
    """streams: the place where the client can continue to read or commit"""
    status: int
    subcode: NotRequired[str]
    """tells apart some errors that share a code, such as gap for events_gone"""
    title: str
    """the same for every problem with this code"""
    type: str
    """urn:leat:problem: followed by the code"""
    uncertain: NotRequired[bool]
    """true: the request may have taken effect"""


class ProblemItem(TypedDict):
    code: str
    detail: str
    field: NotRequired[str]
    """path of the field, such as policy.retry.jitter"""
    index: NotRequired[int]
    """index of the message or receipt in the request, from 0"""
    line: NotRequired[int]
    """line in a configuration file, from 1"""


class Progress(TypedDict):
    done: int
    total: int
    """an estimate"""


class Projection(TypedDict):
    failure: NotRequired[ProjectionFailure]
    """the event that the projection could not apply; it waits there until an operator calls retry or skip"""
    generation: int
    """number of this build; each rebuild makes a new generation"""
    lagPositions: int
    """number of positions that the projection is behind the settled position"""
    lagSeconds: float
    """age of the first event that the projection does not include"""
    movedAt: str
    name: str
    position: int
    """the projection includes all events up to this position"""
    state: Literal["live", "building", "retired"]
    """live: queries read this generation; building: it replaces the live one when it has caught up; retired: it is being removed"""
    stopped: bool
    """true: an operator has stopped the projection"""
    version: int
    """version of the code that makes the projection"""


class ProjectionFailure(TypedDict):
    at: str
    error: str
    position: int
    """position of the event"""


class ProjectionList(TypedDict):
    projections: list[Projection]
    """by name; a projection that is being rebuilt is listed twice"""


class ProjectionResult(TypedDict):
    changed: bool
    """false: the projection was in this state before, or there was nothing to do"""


class Proof(TypedDict):
    checkpoint: str
    """a signed C2SP checkpoint"""
    consistency: NotRequired[list[str]]
    """RFC 6962 consistency proof from that size"""
    events: list[ProofEvent]
    """the history, the declarations of its channels, and the records of erasures"""
    format: str
    """leat-proof-1"""
    messageId: int
    since: NotRequired[int]
    """size of the older checkpoint that consistency is about"""
    truncated: NotRequired[bool]
    """true: events were left out, because the family is very large, the log has a gap, or an earlier release sealed them"""


class ProofEvent(TypedDict):
    event: Event
    """the event without its erasable fields"""
    fields: NotRequired[dict[str, ProofField]]
    """those of payload, routingKey, headers, data and contentType that the event has"""
    index: int
    """of the event's leaf"""
    path: NotRequired[list[str]]
    """RFC 6962 inclusion proof"""


class ProofField(TypedDict):
    base64: NotRequired[str]
    """the value, if it is not UTF-8"""
    salt: NotRequired[str]
    text: NotRequired[str]
    withheld: NotRequired[str]
    """the commitment to a value that the caller may not read, or that belongs to other messages too"""


class PublishRequest(TypedDict):
    expectedVersions: NotRequired[dict[str, int]]
    """versioned streams: versions that up to 1000 routing keys must have before this request"""
    messages: list[Message]
    """may be empty only with expectedVersions, which the request then just checks"""


class PublishResult(TypedDict):
    messages: list[Published]
    position: int
    """position of the log; a query with this minPosition sees the messages"""


class Published(TypedDict):
    deadLettered: bool
    """true: the message became a dead letter at once, because the circuit of its routing key is not closed"""
    deadLetteredIn: NotRequired[list[str]]
    """channels of routedTo where the copy became a dead letter at once, because the circuit of its routing key is not closed"""
    duplicate: bool
    """true: the dedupId was known, and these are the ids of the first message"""
    error: NotRequired[ProblemItem]
    """with partial=true: why this message was not stored"""
    messageId: NotRequired[int]
    """absent if there is an error"""
    offset: NotRequired[int]
    """offset of the message in a stream; absent in other channels"""
    originMessageId: NotRequired[int]
    publishedAt: NotRequired[str]
    """only if the first message has expectedBasis, and this one is no duplicate"""
    routedTo: list[str]
    """channels that got a copy through links"""
    unroutable: NotRequired[bool]
    """only in a transaction with calls: the channel is an exchange, and no link took the message"""
    version: NotRequired[int]
    """versioned streams: number of the message among those of its routing key, from 1"""


class PurgeDeadLettersRequest(TypedDict):
    all: NotRequired[bool]
    dryRun: NotRequired[bool]
    """whether to count the messages only, and change nothing"""
    filter: NotRequired[DeadLettersFilter]
    ids: NotRequired[list[int]]


class PurgeDeadLettersResult(TypedDict):
    event: NotRequired[int]
    """position of the last message.purged event of the command; absent if it has removed nothing"""
    failed: list[FailedMessage]
    """with ids: messages that stay as they were, and why"""
    position: int
    """position of the log; a query with this minPosition sees the change"""
    preview: NotRequired[DeadLettersPreview]
    """only in a dry run"""
    purged: int
    remaining: int
    """with filter or all: selected dead letters that stay"""


class PurgeRequest(TypedDict):
    dryRun: NotRequired[bool]
    """whether to count the messages only, and change nothing"""
    toId: NotRequired[int]
    """only messages up to this id, such as the toId of a dry run; default: all"""


class PurgeResult(TypedDict):
    event: NotRequired[int]
    """position of the last message.purged event of the command; absent if it has removed nothing"""
    held: NotRequired[int]
    """only in a dry run: those of them that circuits hold"""
    inFlight: NotRequired[int]
    """number of messages that were left, because consumers have them"""
    purged: int
    """number of messages that were removed, including those that circuits held"""
    toId: NotRequired[int]
    """only in a dry run: as toId, it keeps the command from taking later messages"""
    warning: NotRequired[str]
    """present if messages were left in flight"""


class Rates(TypedDict):
    incoming: float
    """messages per second that were published or copied to the channel, since the start of the previous minute; an exchange counts only those that were published to it directly"""
    outgoing: NotRequired[float]
    """messages per second that consumers have acked in the same time; only for a queue"""


class ReaderLag(TypedDict):
    failed: NotRequired[bool]
    """whether the point has stopped at a poison message, or the mirror cannot write to its target"""
    lag: int
    """number of messages, or positions of the log, that wait"""
    lagSeconds: float
    """age of the oldest of them"""
    mirror: NotRequired[str]
    paused: NotRequired[bool]
    point: NotRequired[str]
    readers: int
    """members that read with the point now"""
    retrying: NotRequired[bool]
    """whether the point is retrying a failed message"""
    stream: NotRequired[str]
    """absent for a mirror of the log"""


class Readiness(TypedDict):
    checks: NotRequired[list[Check]]
    """with ?verbose, or if a check fails"""
    status: Literal["ok", "unavailable"]


class RebuildResult(TypedDict):
    messages: int
    """number of messages in the queue views"""
    tookSeconds: float


class RecallDestination(TypedDict):
    channel: NotRequired[str]
    """absent for the sum of the channels that the user may not see, which has only copies"""
    copies: int
    full: NotRequired[Literal["wait", "reject"]]
    """absent if the channel has room for all copies now. wait: the queue evicts when it is full, so the recall goes on only as consumers make room. reject: the copies take the queue over its limit, so it rejects publishes until consumers have made room"""
    waiting: NotRequired[int]
    """copies along links that are left out, because the message still waits in this queue"""


class RecallPreview(TypedDict):
    behind: NotRequired[Literal["transaction", "projection"]]
    """why the newest effects are not counted: a transaction that has published is open, or the projection causes is far behind"""
    destinations: list[RecallDestination]
    """the channels that would get copies"""
    effects: list[ChannelEffects]
    """the direct effects of all selected messages, by the channel to which they were published"""
    messages: list[RecalledMessage]
    """the first messages, up to limit"""


class RecalledMessage(TypedDict):
    ackedAt: NotRequired[str]
    """only if the request has ackedBy"""
    ackedBy: NotRequired[str]
    """only if the request has ackedBy"""
    messageId: int
    newer: NotRequired[bool]
    """it is copied because it follows a selected message of its key"""
    recalled: NotRequired[bool]
    """an earlier recall has run it again"""
    routingKey: str

ReconcileRequest = TypedDict(
    "ReconcileRequest",
    {
        # more than one effect is no difference
        "atLeastOne": "NotRequired[bool]",
        # nextCursor of the page before, whose other fields must be repeated
        "cursor": "NotRequired[str]",
        # follow no channel between source and target
        "direct": "NotRequired[bool]",
        # only messages that came at this position of the log or later
        "from": "NotRequired[int]",
        # only messages of the source that this filter selects, with a pattern or headers as for a replication point
        "match": "NotRequired[Match]",
        # only messages that came to the source at this time or later; default: the whole log. Their effects count whenever they came
        "since": "NotRequired[str]",
        # channel whose messages are checked; includes deleted channels that had the name
        "source": "str",
        # channel in which each of them should have caused a message
        "target": "str",
        # only messages that came at this position or earlier
        "to": "NotRequired[int]",
        # only messages that came before this time
        "until": "NotRequired[str]",
        # the only channels to follow between source and target; default: all
        "via": "NotRequired[list[str] | None]",
        # an older message is due even if it is still under way, and an effect that took longer is late; default: no limit
        "within": "NotRequired[str]",
    },
)


class ReconciledApart(TypedDict):
    channel: NotRequired[str]
    """where the messages, or those that they led to, have stopped; absent if they are undecided"""
    messages: int
    reason: Literal["underWay", "dead", "expired", "cancelled", "recalled", "withdrawn", "undecided"]


class ReconciledMessage(TypedDict):
    effects: NotRequired[list[int]]
    """the first 10 messages that it has caused in the target"""
    messageId: int
    publishedAt: str
    """for a copy, when the copy was made"""
    state: str
    """as in GET /v1/messages/{id}, except that waiting stands for ready, delayed and inFlight, and streamed also for trimmed"""
    took: NotRequired[str]
    """time until the first of them"""


class ReconciledOutbox(TypedDict):
    forwardedUntil: NotRequired[str]
    """every row that was written before this time has left it; absent if that is not known"""
    messages: int
    """undecided messages whose effects it may have"""
    name: NotRequired[str]
    """absent for the outboxes whose streams the user may not read"""
    reported: bool
    """false: it has never reported, so it makes no message undecided"""

Reconciliation = TypedDict(
    "Reconciliation",
    {
        # the counts from underWay on, by the channel in which the messages have stopped
        "apart": "list[ReconciledApart]",
        # all pages judge the log as it was at this time
        "asOf": "str",
        # and at this position
        "asOfPosition": "int",
        # those of the undecided messages that have finished after the time up to which an outbox has reported everything as forwarded
        "awaitingOutbox": "NotRequired[int]",
        # why later events are not judged: a transaction is open, or the projection causes is far behind
        "behind": "NotRequired[Literal[\"transaction\", \"projection\"]]",
        # no effect: it was cancelled, purged, erased while it waited, or deleted with its channel
        "cancelled": "int",
        # no effect: the message, or one that it led to, became a dead letter or was parked
        "dead": "int",
        # the period would begin before from, but retention has dropped those events
        "dropped": "bool",
        # no effect: it expired
        "expired": "int",
        # first position of the period
        "from": "int",
        # other messages whose first effect took longer than within
        "late": "list[ReconciledMessage]",
        # they have had their effect
        "matched": "int",
        # messages that were checked; each is in one of the three lists, or in one of the other counts
        "messages": "int",
        # messages that are due, and have had no effect
        "missing": "list[ReconciledMessage]",
        # absent on the last page; a page before that may have no messages
        "nextCursor": "NotRequired[str]",
        # the outboxes that may have their effects and, if messages are missing, those that have never reported
        "outboxes": "NotRequired[list[ReconciledOutbox]]",
        # the pages so far cover the period up to this position
        "reached": "int",
        # a recall has run it again. Its last run is checked instead: as a message of its own or, if that is outside the period, under its id
        "recalled": "NotRequired[int]",
        # messages that have had more than one effect
        "repeated": "list[ReconciledMessage]",
        # last position of the period that is judged; less than from if there is none
        "to": "int",
        # its effect may wait in an outbox, or it has stopped in a channel that the user may not read, has too many descendants, or the filter cannot be tested, because it is erased or its headers have left the log
        "undecided": "int",
        # no effect yet: the message, or one that it led to, is still in a queue, or ahead of a replication point of its stream
        "underWay": "int",
        # it has had an effect, but that was cancelled or purged, or has expired
        "withdrawn": "NotRequired[int]",
    },
)


class RecoverRequest(TypedDict):
    all: NotRequired[bool]
    """recovers all dead letters, except those of keys whose circuit is not closed"""
    closeCircuits: NotRequired[bool]
    """close the circuits that block selected dead letters, which returns all failed and held messages of their keys to the queue, in order. With to, the selected ones go there first, and a circuit stays open if one of them stays"""
    dryRun: NotRequired[bool]
    """whether to count the messages only, and change nothing. The counts assume that each message finds a route and room, and may overtake"""
    filter: NotRequired[DeadLettersFilter]
    """recovers the dead letters that match, except those of keys whose circuit is not closed"""
    ids: NotRequired[list[int]]
    """dead letters to recover, even if the circuit of their key is not closed"""
    letExpire: NotRequired[bool]
    """with closeCircuits: close a circuit even if the newest message of its key expires while an older one is delivered"""
    openedBefore: NotRequired[str]
    """with closeCircuits: close only circuits that were opened before this time, such as the countedAt of a dry run"""
    overtake: NotRequired[bool]
    """with ids: let a message pass earlier dead letters of its FIFO key, which its circuit may deliver after it; otherwise that fails with would_overtake"""
    renewTtl: NotRequired[bool]
    """with closeCircuits: held messages get the queue's messageTtl, if any, instead of the TTL that they have kept"""
    to: NotRequired[str]
    """channel where the dead letters become new messages; default: their own queue, where they keep their ids"""
    ttl: NotRequired[str]
    """TTL of the recovered messages, replacing their original one; default 0s: the queue's messageTtl, if any"""


class RecoverResult(TypedDict):
    byClosing: NotRequired[int]
    """those of recovered that these circuits have returned to the queue, whether or not they were selected"""
    circuitOpen: int
    """with filter or all: dead letters that stay because the circuit of their key is not closed"""
    closed: NotRequired[int]
    """with closeCircuits: circuits that were closed"""
    errorQueues: NotRequired[list[str]]
    """only if nothing was recovered: the queues to which this queue has moved its dead letters, and where they still wait; without those that the user may not see"""
    expired: NotRequired[int]
    """messages of these circuits that have expired instead, because their TTL had ended"""
    failed: list[FailedMessage]
    """with ids: messages that stay as they were, and why"""
    kept: NotRequired[int]
    """with to, and filter or all: dead letters that stay because they would reach a queue that has forwarded them, and has kept them too"""
    position: int
    """position of the log; a query with this minPosition sees the change"""
    preview: NotRequired[DeadLettersPreview]
    """only in a dry run"""
    queueFull: NotRequired[int]
    """with filter or all: dead letters that stay because a queue that evicts has no room for them"""
    recovered: int
    remaining: int
    """with filter or all: selected dead letters that stay, including circuitOpen, queueFull and kept"""
    warning: NotRequired[str]
    """with overtake: present if a recovered message overtakes earlier dead letters of its key, which its circuit may still deliver"""
    wouldExpire: NotRequired[int]
    """with closeCircuits: circuits that stay open, because their key would end on an older message; they need renewTtl or letExpire"""


class Relay(TypedDict):
    channel: str
    declaredAt: str
    delete: bool
    every: str
    failedAt: NotRequired[str]
    failure: NotRequired[str]
    """why the relay has stopped; it retries automatically"""
    key: NotRequired[str]
    lag: int
    """number of rows that wait; 10000 also stands for all higher numbers"""
    moved: int
    """number of rows that were moved since the relay was declared"""
    movedAt: NotRequired[str]
    """when the relay last moved a row"""
    relay: str
    restoredAt: NotRequired[str]
    """when the relay found its table restored into another cluster, or created again, and had to recover its offset in the table"""
    table: str
    """name of the table with its schema, quoted if necessary"""


class RelayList(TypedDict):
    relays: list[Relay]


class RelaySkip(TypedDict):
    offset: int
    """offset of the next row"""

RelaySpec = TypedDict(
    "RelaySpec",
    {
        # channel that gets the rows as messages; it must exist
        "channel": "str",
        # whether to delete the rows that were moved; then no long transaction holds the relay back
        "delete": "NotRequired[bool]",
        # polling interval of the table; default 1s
        "every": "NotRequired[str]",
        # latest skips the rows that are in the table already, and acked those that every consumer group in watermill_offsets_<topic> has acked; neither goes with delete; default earliest, but a new relay needs it if a group has acked a row
        "from": "NotRequired[Literal[\"earliest\", \"latest\", \"acked\"]]",
        # name of the metadata whose value becomes the routing key; default: none
        "key": "NotRequired[str]",
        # schema of the table; default: where the broker's role finds the table, or else public
        "schema": "NotRequired[str]",
        # name of the table, instead of topic
        "table": "NotRequired[str]",
        # topic of Watermill's SQL publisher, whose table is watermill_<topic>
        "topic": "NotRequired[str]",
    },
)


class ReleaseRequest(TypedDict):
    delay: NotRequired[str]
    """snoozes the messages, which are not delivered for this time; default 0s"""
    receipts: list[str]


class RelieveRequest(TypedDict):
    address: NotRequired[str]
    """only the connection with this client address; default: all connections, and what the consumer has polled"""
    consumer: str
    """name of the consumer, as the list of consumers has it"""


class RelieveResult(TypedDict):
    connections: int
    """number of connections that the consumer had"""
    released: int
    """number of messages that were released"""


class Remains(TypedDict):
    places: list[Remnant]


class Remnant(TypedDict):
    detail: str
    """what is there, and what to do about it"""
    kind: Literal["seal", "schedule", "declaration", "mirror", "relay", "outbox", "point", "statistics", "archive", "backup"]
    name: NotRequired[str]
    """of the schedule, declaration, mirror, relay, outbox, or continuous or nightly archive; of a point: stream/point; of a seal: the field that it keeps"""

Republish = TypedDict(
    "Republish",
    {
        "ackedBy": "NotRequired[str]",
        "again": "NotRequired[bool]",
        # bytes of their payloads
        "bytes": "int",
        # when the republish last made progress
        "changedAt": "str",
        # new messages in all channels; links may lead to several channels
        "copies": "int",
        # copies that became dead letters, because the circuit of their routing key is not closed
        "dead": "int",
        # share of the range that is done, from 0 to 1
        "done": "float",
        # false: the republish still runs, or can be resumed
        "finished": "bool",
        # first position of the log in the range
        "from": "int",
        # messages that were left out, because their payload has left the log
        "gone": "int",
        # the log lacks a part of the range before this time, because of retention or a gap. Its messages are neither republished nor counted
        "goneUntil": "NotRequired[str]",
        # id of the republish; absent for a dry run
        "id": "NotRequired[int]",
        # messages that were republished; for a dry run, messages that would be
        "messages": "int",
        "newer": "NotRequired[Literal[\"include\", \"skip\"]]",
        # in a recall of a FIFO queue into itself: other messages, acked or still to be processed, that follow a selected one of their key. With newer: include they are among messages; otherwise the copies overtake them
        "newerMessages": "NotRequired[int]",
        # only at the end of a dry run with ackedBy, ids, again or skipRecalled
        "preview": "NotRequired[RecallPreview]",
        # messages per second; 0: no limit
        "rate": "int",
        # other messages that an earlier recall has run again. With skipRecalled they were left out; otherwise they are among messages
        "recalled": "NotRequired[int]",
        # the copies stay in the target and follow none of its links, as in a recall, or because the user may not publish to it
        "skipLinks": "NotRequired[bool]",
        "skipRecalled": "NotRequired[bool]",
        "source": "str",
        # it has made no progress for 5 seconds: it has stopped, or waits for room or for a lock
        "stalled": "NotRequired[bool]",
        "startedAt": "str",
        # messages that a recall left out, because it also selects a later run of them
        "superseded": "NotRequired[int]",
        "target": "str",
        # last position of the log in the range
        "to": "int",
        # messages that were left out, because no link takes them
        "unroutable": "int",
        # messages that a recall left out, because they or a copy of them are ready, delayed or in flight in the target, or another recall has queued them meanwhile
        "waiting": "NotRequired[int]",
        # present if a point's parked messages return to their stream; only in the response that starts the republish, and in a dry run
        "warning": "NotRequired[str]",
    },
)


class RepublishPage(TypedDict):
    nextCursor: NotRequired[str]
    """absent on the last page"""
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, apart from further pages"""
    republishes: list[Republish]

RepublishRequest = TypedDict(
    "RepublishRequest",
    {
        # queues: only messages that this user or client has acked, where * is any text. Positions and times are then those of the acks, and so is the order
        "ackedBy": "NotRequired[str]",
        # whether to mark the copies with the header leat-recall, so that inboxes process them once more. Default: true for a recall of a queue into itself, unless no consumer has acked or discarded any of the ids, as after a purge
        "again": "NotRequired[bool]",
        # whether to count the messages only, and publish nothing
        "dryRun": "NotRequired[bool]",
        # first position of the log
        "from": "NotRequired[int]",
        # streams: first offset, even if the stream no longer keeps it
        "fromOffset": "NotRequired[int]",
        # only these messages of the source; an empty list selects none
        "ids": "NotRequired[list[int]]",
        # pattern of routing keys: words with dots between them, where * is one word and # is any number of words
        "key": "NotRequired[str]",
        # how many messages the preview of a dry run lists; default 1000
        "limit": "NotRequired[int]",
        # for a recall of a FIFO queue into itself; required if the selected keys have newer messages, which the copies would overtake. include: run those again too, in order. skip: run only the selection
        "newer": "NotRequired[Literal[\"include\", \"skip\"]]",
        # messages per second; default 0: no limit
        "rate": "NotRequired[int]",
        # messages that the channel got at this time or later
        "since": "NotRequired[str]",
        # whether to keep the copies in the target, so that they follow none of its links. Default: true for a recall of a queue into itself, also after a purge
        "skipLinks": "NotRequired[bool]",
        # whether to leave out the messages that an earlier recall with again has run again in the target. The default is that of again
        "skipRecalled": "NotRequired[bool]",
        # channel that held the messages; it may be deleted
        "source": "str",
        # channel that gets the new messages; it may be the source
        "target": "str",
        # last position of the log; at most the present end of the log
        "to": "NotRequired[int]",
        # streams: last offset
        "toOffset": "NotRequired[int]",
        # messages that the channel got before this time
        "until": "NotRequired[str]",
        # how long to wait for open transactions that have published, at most 1h; default 5s. After that the response is busy, and names the session. Also how long a recall waits for room in a queue that evicts; default 30s. After that the response is queue_full
        "wait": "NotRequired[str]",
    },
)


class ResetPlan(TypedDict):
    again: int
    """messages that the readers would get once more"""
    exact: bool
    """false: a point with a filter or partitions would move by more than 10,000 offsets, so again and missed are upper bounds"""
    messages: list[StreamMessage]
    """the first five messages that they would get, as far as these are within 1,000 offsets of next"""
    missed: int
    """messages that they would never get, apart from those that are lost already"""
    next: int
    """where the point would be; for a group, the lowest offset of its partitions"""


class Residue(TypedDict):
    channel: str
    kind: Literal["key", "offset", "producer", "seq", "schedule"]
    name: NotRequired[str]
    """the routing key, producer id, Stream-Seq value or schedule"""
    number: NotRequired[int]
    """the offset, or the id of the message that the schedule has published"""


class RestoreRequest(TypedDict):
    dryRun: NotRequired[bool]
    """whether to count the messages only, and change nothing"""
    events: NotRequired[list[int]]
    """positions of message.purged events of the queue, or of a deleted one with its name"""
    ids: NotRequired[list[int]]
    """single messages, also expired ones"""
    repeat: NotRequired[bool]
    """also restore the messages that were restored or republished into the queue before, so that consumers may get them twice"""


class RestoreResult(TypedDict):
    circuitOpen: int
    """those of restored that are now held as dead letters, because the circuit of their key is not closed; 0 in a dry run"""
    full: NotRequired[Literal["wait", "reject"]]
    """only in a dry run, if the messages exceed the queue's limit. wait: the queue evicts, so it takes only those that fit. reject: it takes all, and rejects publishes until consumers have made room"""
    gone: int
    """messages that are left out, because their payload has left the log"""
    queueFull: int
    """messages that are left out, because the queue evicts and has no room for them. Repeat the request when consumers have made room"""
    restored: int
    restoredBefore: int
    """messages that were restored or republished into the queue before. Without repeat, they are left out"""
    selected: int
    superseded: int
    """messages that are left out, because a later copy of them is selected too"""
    waiting: int
    """messages that are left out, because they or a copy of them are ready, delayed or in flight in the queue"""


class Restored(TypedDict):
    at: str
    position: int
    """position of the log.restored event; since then, streams have another epoch"""


class Retention(TypedDict):
    age: str
    """how long a stream keeps messages; 0s: forever"""
    bytes: int
    """how many bytes of payloads a stream keeps; 0: no limit"""
    messages: int
    """how many messages a stream keeps; 0: no limit"""


class RetentionPatch(TypedDict):
    age: NotRequired[str | timedelta]
    """how long a stream keeps messages; default 0s: forever"""
    bytes: NotRequired[int]
    """how many bytes of payloads a stream keeps; default 0: no limit"""
    messages: NotRequired[int]
    """how many messages a stream keeps; default 0: no limit"""


class Retry(TypedDict):
    baseDelay: str
    """backoff before the first retry; given alone, it raises a lower maxDelay"""
    jitter: float
    """fraction of the backoff that is random, from 0 to 1"""
    maxDelay: str
    """maximum backoff before a retry"""
    strategy: Literal["exponential", "fixed"]
    """retry backoff: exponential doubles the delay after each attempt, fixed keeps it"""


class RetryNowRequest(TypedDict):
    dryRun: NotRequired[bool]
    """whether to count the messages only, and change nothing"""
    failedBefore: NotRequired[str]
    """only messages whose last attempt failed before this time, such as the countedAt of a dry run"""
    routingKey: NotRequired[str]
    """only messages with this routing key, which must not be empty; default: all"""


class RetryNowResult(TypedDict):
    countedAt: NotRequired[str]
    """only in a dry run: as failedBefore, it keeps the command from taking later failures"""
    retried: int
    """number of messages that were waiting for a retry, and are due now"""


class RetryPatch(TypedDict):
    baseDelay: NotRequired[str | timedelta]
    """backoff before the first retry; given alone, it raises a lower maxDelay; default 1s"""
    jitter: NotRequired[float]
    """fraction of the backoff that is random, from 0 to 1; default 0.2"""
    maxDelay: NotRequired[str | timedelta]
    """maximum backoff before a retry; default 1h"""
    strategy: NotRequired[Literal["exponential", "fixed"]]
    """retry backoff: exponential doubles the delay after each attempt, fixed keeps it; default exponential"""

ReturnFilter = TypedDict(
    "ReturnFilter",
    {
        # reason that the last consumer gave, or the detail of a group; "": it gave none
        "detail": "NotRequired[str]",
        # messages that failed at this time or later; for one that no queue has forwarded, its arrival counts
        "diedAfter": "NotRequired[str]",
        # messages that failed before this time
        "diedBefore": "NotRequired[str]",
        # error class that the last consumer gave; "": it gave none
        "errorClass": "NotRequired[str]",
        # the queue in which they failed; with to, also an earlier one that has forwarded them, whose failure the other fields then describe
        "from": "NotRequired[str]",
        # why they failed there
        "reason": "NotRequired[Literal[\"rejected\", \"non_retryable\", \"retries_exhausted\", \"expired\", \"circuit_open\", \"queue_full\"]]",
        # the routing key that they had before deadLetterKey
        "routingKey": "NotRequired[str]",
        # instead of routingKey: messages that had no routing key
        "withoutKey": "NotRequired[bool]",
    },
)


class ReturnRequest(TypedDict):
    all: NotRequired[bool]
    dryRun: NotRequired[bool]
    """whether to count the messages only, and change nothing. The counts assume that each message finds room"""
    filter: NotRequired[ReturnFilter]
    ids: NotRequired[list[int]]
    """their ids in the error queue"""
    to: NotRequired[str]
    """another queue that gets the messages, also those that no queue has forwarded; default: each goes to the queue in which it failed"""
    toId: NotRequired[int]
    """only messages up to this id, such as the toId of a dry run; default: all"""


class ReturnResult(TypedDict):
    circuitOpen: int
    """those of returned that are now held as dead letters of their queue, because the circuit of their key is not closed"""
    failed: list[FailedReturn]
    """with ids: each of the remaining messages"""
    position: int
    """position of the log; a query with this minPosition sees the change"""
    queues: list[ReturnedToQueue]
    """returned by queue, in the order of their names"""
    remaining: int
    """selected messages that have not returned"""
    returned: int
    skipped: list[SkippedReturns]
    """remaining by reason and queue"""
    toId: NotRequired[int]
    """only in a dry run: as toId, it keeps the command from taking later messages"""

Returned = TypedDict(
    "Returned",
    {
        "at": "str",
        # the actor that returned it
        "by": "NotRequired[str]",
        # the error queue; absent if the user may not read it
        "from": "NotRequired[str]",
        # the operator has named that queue, so the message need not have failed there
        "moved": "NotRequired[bool]",
        # the queue that has got it; absent if the user may not read it
        "to": "NotRequired[str]",
    },
)


class ReturnedToQueue(TypedDict):
    channel: str
    returned: int


class Revision(TypedDict):
    action: Literal["create", "change", "delete", "apply"]
    """apply follows the changes that a configuration made"""
    actor: NotRequired[str]
    at: str
    kind: Literal["channel", "link", "relay", "mirror", "schedule", "user", "vhost", "token", "config", "point"]
    name: str
    """of a link: its channels and its match; of a configuration: the start of its digest"""
    position: int
    """of its event"""
    settings: NotRequired[list[SettingChange]]
    """settings that changed; from is absent for a new object, and if the log no longer has the previous state"""


class RevisionPage(TypedDict):
    nextCursor: NotRequired[str]
    """absent on the last page"""
    omitted: NotRequired[list[Omission]]
    """what the response leaves out, apart from further pages"""
    revisions: list[Revision]


class RevokedAccess(TypedDict):
    detail: str
    """what was done, for people"""
    kind: Literal["token", "user", "disabled", "password", "rights", "sessions", "vhost"]
    name: NotRequired[str]
    """id of the token, or name of the virtual host"""
    user: str


class RevokedFrame(TypedDict):
    receipts: list[str]
    """cancel their handlers, and do not start any"""
    type: Literal["revoked"]


class Schedule(TypedDict):
    actor: str
    """actor of the messages: the user that declared the schedule, and its name"""
    channel: str
    contentType: NotRequired[str]
    cron: str
    declaredAt: str
    dueAt: NotRequired[str]
    """when the last message was due"""
    failedAt: NotRequired[str]
    failure: NotRequired[str]
    """why the message that is due could not be published; the broker tries again"""
    headers: NotRequired[Any]
    heldMessageId: NotRequired[int]
    """an unfinished run that the circuit of its key holds: skippedFor, or else the last run; present only where lastRun is"""
    lastRun: NotRequired[ScheduleRun]
    """absent if the schedule has not run, or the user may not read its channel; a list has it only with lastRun=true"""
    messageId: NotRequired[int]
    """the last message"""
    next: list[str]
    """the next times at which it is due, in its time zone; during a pause, those that would follow a resume"""
    overlap: NotRequired[Literal["allow", "skip"]]
    """skip: it publishes nothing while its last regular run is unfinished"""
    paused: NotRequired[str]
    """why the schedule is paused"""
    payload: NotRequired[Any]
    """the published bytes, if they are a JSON value with a JSON content type"""
    payloadBase64: NotRequired[str]
    """the published bytes, if payload is absent or lacks their white space"""
    priority: int
    routingKey: str
    schedule: str
    skippedFor: NotRequired[int]
    """the message that was unfinished when these runs were due"""
    skippedSince: NotRequired[str]
    """each run since this time was skipped; absent once a regular run has published again"""
    ttl: str
    zone: str


class ScheduleList(TypedDict):
    schedules: list[Schedule]


class SchedulePatch(TypedDict):
    paused: NotRequired[str]
    """reason for pausing the schedule; \"\" resumes it at its next regular time"""


class ScheduleRun(TypedDict):
    actor: NotRequired[str]
    at: str
    """when the message was published"""
    channel: str
    """the channel of that message"""
    endedAt: NotRequired[str]
    """when it left its queue, or became a dead letter"""
    error: NotRequired[str]
    """its last failure, unless it was acked afterwards"""
    forwarded: NotRequired[Forwarded]
    """dead: present if its queue has moved it to an error queue; retrying: present if it is in a retry loop"""
    manual: bool
    """true: the actor ran the schedule by hand"""
    messageId: int
    """the message or copy that has this outcome"""
    outcome: Literal["unroutable", "dead", "expired", "discarded", "removed", "retrying", "unknown", "waiting", "running", "acked", "streamed", "routed"]
    """removed: cancelled, purged or deleted with its channel; routed: passed on to channels that the user may not read; unknown: the history cannot be read, for example after retention"""


class ScheduleSpec(TypedDict):
    channel: str
    """channel that gets the messages; it must exist"""
    contentType: NotRequired[str]
    """default application/json for payload, and application/octet-stream for payloadBase64"""
    cron: str
    """when to publish: minute, hour, day of month, month and day of week. Six fields begin with the second"""
    headers: NotRequired[Any]
    """a JSON object; the broker adds leat-schedule and leat-due-at"""
    overlap: NotRequired[Literal["allow", "skip"]]
    """skip: publish nothing while the last regular run is unfinished; the channel must be a queue. Default allow"""
    paused: NotRequired[str]
    """reason for pausing the schedule; \"\" resumes it. If absent, a pause stays as it is"""
    payload: NotRequired[Any]
    """any JSON value, kept byte for byte"""
    payloadBase64: NotRequired[str]
    """any bytes, in base64"""
    priority: NotRequired[int]
    routingKey: NotRequired[str]
    ttl: NotRequired[str]
    """time after which a message expires; default 0s: never"""
    zone: NotRequired[str]
    """time zone of cron, such as Europe/Berlin; default UTC"""


class Seal(TypedDict):
    at: str
    """when the seal was made"""
    digest: str
    """SHA-256, in hexadecimal; keep it in another system to prove later that nothing has changed"""
    position: int
    """position of the seal's log.sealed event"""
    to: int
    """last position that the digest covers; it also covers all positions before"""


class SealResult(TypedDict):
    seal: NotRequired[Seal]
    """the last seal; absent if there was never an event to seal"""


class Session(TypedDict):
    expiresAt: NotRequired[str]
    """end of the new session, whose cookie the response has"""
    features: NotRequired[list[str]]
    """what this broker accepts and older ones refuse; causes: the fields causedBy and noAutoCause"""
    permissions: list[Permission]
    role: str
    """admin if the broker has no users"""
    user: str
    """empty if the broker has no users"""


class Sessions(TypedDict):
    application: str
    count: int

SettingChange = TypedDict(
    "SettingChange",
    {
        # absent: the thing did not have the setting
        "from": "NotRequired[Any]",
        # path of the setting, such as policy.retry.jitter
        "setting": "str",
        # absent: the thing does not have the setting any more
        "to": "NotRequired[Any]",
    },
)


class SettleFrame(TypedDict):
    delay: NotRequired[str]
    """release: snoozes the messages, which are not delivered for this time"""
    id: NotRequired[int]
    """any number; the response repeats it"""
    receipts: list[str]
    type: Literal["ack", "release"]


class SettleRequest(TypedDict):
    receipts: list[str]


class SettleResult(TypedDict):
    alreadySettled: int
    """receipts that were settled in the same way before"""
    failed: list[FailedReceipt]
    leaseUntil: NotRequired[str]
    """extend: the new end of the leases; the earliest, if the processing timeout shortens some"""
    position: int
    """position of the log; a query with this minPosition sees the change"""
    settled: int
    """receipts that this request has settled or extended"""


class SettledFrame(TypedDict):
    alreadySettled: int
    """receipts that were settled in the same way before"""
    failed: list[FailedReceipt]
    id: int
    """id of the frame that this frame responds to"""
    leaseUntil: NotRequired[str]
    """extend: the new end of the leases"""
    position: int
    """position of the log; a query with this minPosition sees the change"""
    settled: int
    """receipts that this request has settled or extended"""
    type: Literal["settled"]


class SkippedReturns(TypedDict):
    channel: NotRequired[str]
    """the queue in which it failed; absent if there is none, or if the user lacks the right recover on it"""
    detail: str
    """the reason in words"""
    messages: int
    reason: Literal["not_dead_letter", "forbidden", "source_gone", "kept", "delay_queue", "in_flight", "delayed", "dead", "busy", "not_found", "queue_full"]

Statistics = TypedDict(
    "Statistics",
    {
        # for messages that were acked in the interval: time since the publish, or since the due time
        "ack": "Latencies",
        "acked": "int",
        # "": all selected channels together
        "channel": "str",
        # copies that links, redrives and dead letters brought to the channel
        "copied": "int",
        # dead letters that a correction has replaced; the correction counts as published
        "corrected": "NotRequired[int]",
        # dead letters of the queue at the end of the interval
        "dead": "int",
        "deadLettered": "int",
        # deliveries of messages; a message counts each time that it is delivered
        "delivered": "int",
        "discarded": "int",
        "expired": "int",
        # failed attempts: retried, leaseExpired, and the nacks that made dead letters
        "failed": "NotRequired[int]",
        # for messages whose first delivery was in the interval: time since the publish, or since the due time
        "firstDelivery": "Latencies",
        "from": "str",
        "leaseExpired": "int",
        "published": "int",
        # includes the messages that a queue had when it was deleted
        "purged": "int",
        # dead letters that were recovered or redriven, and messages that have returned from this error queue
        "recovered": "int",
        # those of recovered that have moved to another channel
        "redriven": "NotRequired[int]",
        "released": "int",
        # messages that a consumer nacked for a retry
        "retried": "int",
        "to": "str",
        # messages that were in the queue at the end of the interval: ready, delayed or in flight
        "waiting": "int",
    },
)

StatisticsList = TypedDict(
    "StatisticsList",
    {
        # start of the statistics, rounded down to a minute
        "from": "str",
        # what the response leaves out, apart from further pages
        "omitted": "NotRequired[list[Omission]]",
        # the statistics include at least all events up to this position
        "position": "int",
        # by channel and time; intervals without events are left out, unless total is true
        "statistics": "list[Statistics]",
        "step": "str",
        # end of the statistics, rounded up to a minute; not included
        "to": "str",
    },
)


class Status(TypedDict):
    archive: NotRequired[Archive]
    """archive that the brokers write continuously; absent if there is none"""
    backfills: NotRequired[list[Backfill]]
    """background work on the existing log that is behind; absent if there is none"""
    brokers: list[Broker]
    """all brokers of the database that are alive, this one included"""
    checkpoint: int
    """position from which a rebuild would start; 0 if the queue views have no checkpoint"""
    checkpointAt: NotRequired[str]
    """when that checkpoint was written"""
    configuration: NotRequired[Applied]
    """configuration that was applied last; absent if there was none"""
    copy: NotRequired[Copy]
    """which copy of the log this database is"""
    database: Database
    databaseUrl: NotRequired[str]
    """URL of the database for psql, without the password"""
    disk: Disk
    fullQueues: int
    """queues that use at least 90 % of their limit"""
    horizon: NotRequired[Holder]
    """session that holds back vacuum the longest; until it ends, vacuum cannot remove rows that were deleted since its start"""
    identity: NotRequired[LogIdentity]
    """which log the database holds"""
    lastPosition: int
    """last position that the log's sequence has given out"""
    nightlyArchives: list[NightlyArchive]
    """archives that leat archive has written more than once, for which retention and erasures wait"""
    open: bool
    """true: there are no users, so every client that reaches the broker may do everything"""
    openCircuits: int
    """routing keys of FIFO queues whose circuit is not closed"""
    partitionedTo: int
    """the log has partitions for all positions below this one; the broker keeps it ahead of lastPosition"""
    paused: list[str]
    """paused queues, and paused replication points as stream/point"""
    pausedSchedules: NotRequired[list[str]]
    """the names of all paused schedules"""
    projections: list[Projection]
    """projections, with their lag"""
    rebuild: NotRequired[Progress]
    """progress of the rebuild, while viewsAlive is false"""
    restored: NotRequired[Restored]
    """when the broker last noticed that the database is another one than before: a restored dump, a copy, or an earlier state"""
    sessions: list[Sessions]
    """sessions of the database, by application name"""
    settledHolder: NotRequired[Holder]
    """oldest open transaction that has appended events; the settled position waits for its end"""
    settledPosition: int
    """up to this position, every event is committed or rolled back; readers of the log stop here"""
    startedAt: str
    """when the broker started"""
    tail: Tail
    """how this broker learns of new messages in streams"""
    tasks: list[Task]
    """maintenance tasks of this broker, by name"""
    unplaced: int
    """messages that were published while the views were lost, and are not in their queues yet"""
    version: str
    """version of the broker"""
    viewsAlive: bool
    """false while the queue views are being rebuilt"""


class StoredMessage(TypedDict):
    attempts: int
    """deliveries that count as attempts"""
    cancelled: NotRequired[bool]
    """purged: true if the message was cancelled, by id or by routing key"""
    causedBy: NotRequired[list[int]]
    """messages that caused this one, or the origin of this copy"""
    channel: str
    contentType: NotRequired[str]
    deadKind: NotRequired[Literal["failed", "held", "skipped"]]
    """dead, in a FIFO queue: failed for a reason of its own, held behind the circuit of its key, or skipped by the key. Absent with asOf, and in a search"""
    delivery: NotRequired[int]
    """inFlight: the delivery that the message is part of; with a colon and the messageId after it, this is the receipt"""
    detail: NotRequired[str]
    """dead: the reason that its last consumer gave"""
    diedAt: NotRequired[str]
    """dead: when the message became a dead letter"""
    dueAt: NotRequired[str]
    """delayed, or dead with the reason circuit_open: time before which the message is not delivered"""
    endedAt: NotRequired[str]
    """only from a search with full or ended: when the message ended. If it was a dead letter then, it also has its reason, detail, errorClass and diedAt"""
    endedBy: NotRequired[str]
    """with endedAt: the actor that ended it"""
    errorClass: NotRequired[str]
    """dead: the error class that its last consumer gave"""
    excerpt: NotRequired[str]
    """only from POST /v1/find: a part of the payload, or of the dedupId or headers if the text was found only there"""
    expiresAt: NotRequired[str]
    """when its TTL ends. A dead letter keeps it only with the reason circuit_open, and expires if it returns later"""
    forwardedFrom: NotRequired[Forwarding]
    """absent with asOf, and in a search: where and why it died, if a queue has forwarded it as a dead letter. The user needs the right read or recover on that queue"""
    headers: NotRequired[Any]
    history: NotRequired[list[Event]]
    """only from a search with full: the message's events in order, without what they say about other messages"""
    leaseUntil: NotRequired[str]
    """inFlight: the end of the lease"""
    messageId: int
    offset: NotRequired[int]
    """offset of the message in a stream"""
    originMessageId: int
    owner: NotRequired[str]
    """inFlight: the consumer that has the message"""
    payload: NotRequired[Any]
    """the published bytes, if they are a JSON value with a JSON content type"""
    payloadBase64: NotRequired[str]
    """the published bytes, if payload is absent or lacks their white space"""
    payloadSize: NotRequired[int]
    """bytes of the payload, if payloadBase64 has only its beginning, or the response has none of it"""
    priority: int
    publishedAt: str
    reason: NotRequired[str]
    """dead: why the message became a dead letter"""
    routingKey: str
    state: Literal["ready", "delayed", "inFlight", "dead", "acked", "discarded", "purged", "expired", "deleted", "redriven", "routed", "unroutable", "streamed", "trimmed"]
    """ready, delayed, inFlight and dead messages are in a queue, and streamed messages are in a stream. Other states are history; among them trimmed: the stream has removed the message; redriven: the message was recovered into another channel, as a copy, or replaced by a correction; routed and unroutable: the message was published to an exchange, with or without copies"""


class StoredOffset(TypedDict):
    messageId: int
    """id of the last applied message; in the record of a check, the number of partitions; 0 if there is none"""
    offset: int
    """offset of the last message that was applied or checked; -1 if there is none"""
    partition: int
    """a partition n, or -1-n for the record of its last check"""


class StreamMessage(TypedDict):
    causedBy: NotRequired[list[int]]
    """messages that caused this one, or the origin of this copy"""
    contentType: NotRequired[str]
    headers: NotRequired[Any]
    lease: NotRequired[str]
    """groups: the partition as this member has it, such as 3:90211; acks and commits repeat it"""
    messageId: int
    offset: int
    """place in the stream, from 0 and without gaps, in the order of the commits"""
    originMessageId: int
    payload: NotRequired[Any]
    """the published bytes, if they are a JSON value with a JSON content type"""
    payloadBase64: NotRequired[str]
    """the published bytes, if payload is absent or lacks their white space"""
    publishedAt: str
    """for a copy, when the copy was made"""
    routingKey: str
    version: NotRequired[int]
    """versioned streams: number of the message among those of its routing key, from 1"""


class StreamPage(TypedDict):
    end: int
    """offset that the next published message will get"""
    epoch: int
    first: int
    """first offset that the stream keeps"""
    messages: list[StreamMessage]
    next: int
    """the value of from for the next page; equal to end if there are no more messages now"""
    stream: str


class StreamPosition(TypedDict):
    epoch: int
    """epoch of the stream; it changes when the stream is deleted and declared again, or restored with its database"""
    offset: int


class StreamStatus(TypedDict):
    bytes: int
    """bytes of payloads"""
    closed: NotRequired[bool]
    """whether the stream takes no more messages"""
    end: int
    """offset that the next message will get"""
    first: int
    """first offset that the stream keeps"""
    messages: int
    pausedPoints: NotRequired[int]
    """those of points that are paused, or have stopped at a message"""
    points: int
    """number of replication points"""
    trimmedUntil: NotRequired[str]
    """retention has removed messages up to this time; absent in lists"""


class SubscribedFrame(TypedDict):
    autoCommit: NotRequired[bool]
    """true: on a WebSocket, the broker accepts an AutoCommitFrame"""
    causes: NotRequired[bool]
    """true: the broker accepts causedBy in a publish"""
    end: int
    """offset that the next published message will get"""
    epoch: int
    erasures: NotRequired[bool]
    """true: on a WebSocket, the broker accepts an AcceptErasedFrame"""
    filtered: NotRequired[bool]
    """true: the point has a filter or holds keys, so offsets may be missing"""
    first: int
    """first offset that the stream keeps"""
    generation: NotRequired[int]
    """generation of the point; commits and failure reports over HTTP repeat it, so that they cannot undo a reset"""
    holdKeys: NotRequired[bool]
    """true: the point holds the keys of parked messages. At a held message, delivery waits until the earlier ones are committed, so do not put off a commit until more messages come"""
    leases: NotRequired[list[str] | None]
    """partitions of this member of a group; perhaps none at first"""
    log: NotRequired[str]
    """ID of the log that the offsets and message IDs belong to"""
    member: NotRequired[str]
    """name of the subscriber, if it reads with a point"""
    next: int
    """offset of the first message that may come"""
    partitionCount: NotRequired[int]
    """number of partitions of the whole group; when it changes, keys move to other partitions"""
    paused: NotRequired[str]
    """why the point delivers no messages now"""
    point: NotRequired[str]
    reader: NotRequired[str]
    """identifies the reader of a point without a group; commits and failure reports over HTTP repeat it, and so does the next connection"""
    resumed: bool
    """true: the subscription continues from a point that existed before"""
    stream: str
    tries: NotRequired[bool]
    """true: on a WebSocket, the broker accepts an AcceptTryFrame"""
    type: Literal["subscribed"]


class Tail(TypedDict):
    decoder: Literal["pgoutput", "wal2json"]
    """logical decoding output plugin"""
    lagBytes: int
    """bytes of the write-ahead log that the broker has not read yet; 0 without a slot"""
    mode: Literal["wal", "notify"]
    """wal: the broker reads the write-ahead log; notify: it uses LISTEN, and looks into the log every second"""
    reason: NotRequired[str]
    """why the broker does not read the write-ahead log now"""
    receivedLSN: NotRequired[str]
    """the broker has read the write-ahead log up to here; the server need not keep the part before for this broker"""
    reconnects: int
    """how often the broker has lost a slot since its start"""
    since: str
    """when the broker changed to this mode"""
    slot: NotRequired[str]
    """name of the temporary replication slot, which ends with its connection"""


class Takeover(TypedDict):
    archives: list[TakeoverArchive]
    """the continuous archives that were compared with the log"""
    erased: list[int]
    """the messages that were erased again"""
    failures: NotRequired[list[str] | None]
    """what could not be read or done; the database has taken over anyway, and a further request does the rest"""
    newToken: NotRequired[TokenFile]
    """absent unless no administrator's credentials had remained"""
    nightlyArchives: NotRequired[list[str] | None]
    """the locations of the nightly archives, which were not compared; repeat their erasures with leat erase --archive"""
    revocations: list[RevokedAccess]
    """the access that was taken away again"""
    schedules: NotRequired[list[str] | None]
    """schedules that publish an erased message again; delete them, and erase by the header leat-schedule"""


class TakeoverArchive(TypedDict):
    location: str
    until: NotRequired[str]
    """when its events end; later erasures and revocations are unknown"""


class Task(TypedDict):
    error: NotRequired[str]
    """why the last run failed; absent if it did not"""
    failed: int
    """runs that have failed since the last success"""
    name: str
    startedAt: NotRequired[str]
    """when the last run began; absent before the end of the first run"""
    succeededAt: str
    """end of the last run without an error; before that, when the broker began with the task"""
    tookSeconds: float


class Ticket(TypedDict):
    expiresAt: str
    ticket: str
    """value of the query parameter ticket"""


class Token(TypedDict):
    createdAt: str
    expiresAt: NotRequired[str]
    id: str
    """the part of the token between the first and the second underscore"""
    label: NotRequired[str]
    lastUsedAt: NotRequired[str]
    """up to a minute late"""
    revokedAt: NotRequired[str]
    token: NotRequired[str]
    """the whole token; only the response that creates it has it"""
    user: str


class TokenFile(TypedDict):
    file: str
    """on the broker's machine"""
    user: str


class TokenList(TypedDict):
    tokens: list[Token]


class TokenSpec(TypedDict):
    label: NotRequired[str]
    """description of the token's purpose"""
    ttl: NotRequired[str]
    """how long the token is valid; default: no expiry"""


class Topology(TypedDict):
    channels: list[Channel]
    complete: bool
    """false: the limit has cut the selection short"""
    edges: list[Edge]
    """all edges between these channels"""
    hidden: dict[str, int]
    """by the name of a channel, the number of its edges to channels that are left out"""
    total: int
    """number of channels in the whole graph; a channel without an edge is not in it"""


class Transaction(TypedDict):
    ack: NotRequired[list[TransactionAck]]
    cancel: NotRequired[list[TransactionCancel]]
    """runs before the publishes, which can so replace a key's waiting messages"""
    commit: NotRequired[list[TransactionCommit]]
    disjoint: NotRequired[bool]
    """true: refuse the transaction with invalid_field if links lead from two of its channels to the same one, or from one to another"""
    noAutoCause: NotRequired[bool]
    """by default, a transaction that acks or commits exactly one message makes it the cause of the messages without causedBy; true: it does not"""
    publish: NotRequired[list[TransactionPublish]]


class TransactionAck(TypedDict):
    queue: str
    receipts: list[str]


class TransactionCancel(TypedDict):
    queue: str
    routingKey: str

TransactionCommit = TypedDict(
    "TransactionCommit",
    {
        # epoch of the stream; the commit is refused if the stream has another epoch now
        "epoch": "NotRequired[int]",
        # first offset that the transaction covers, which must be the next message of the point or partition; default: offset
        "from": "NotRequired[int]",
        # generation of the point from the subscription that delivered the message; the response is point_moved if the point has another one now
        "generation": "NotRequired[int]",
        # lease of the message, for a member of a group. The commit moves only this partition, and is refused if another member has the partition now
        "lease": "NotRequired[str]",
        # offset of the last message that was processed
        "offset": "int | None",
        "point": "str",
        # reader from the subscription that delivered the message; the response is point_taken if another one has taken over the point
        "reader": "NotRequired[str]",
        "stream": "str",
    },
)


class TransactionPublish(TypedDict):
    calls: NotRequired[list[OutboxCall]]
    """from the forwarder of an outbox: one element for each message"""
    channel: str
    expectedVersions: NotRequired[dict[str, int]]
    """versioned streams: versions that up to 1000 routing keys must have before this request"""
    messages: list[Message]
    """may be empty only with expectedVersions, which the request then just checks"""


class TransactionResult(TypedDict):
    cancel: NotRequired[list[CancelResult]]
    """in the order of the request; absent for a duplicate"""
    duplicate: bool
    """true: all acks and commits were done before, so nothing was published now"""
    publish: list[PublishResult]
    """in the order of the request; empty for a duplicate"""


class User(TypedDict):
    claims: list[str]
    """a person whose OIDC token has one of these claims has the rights of the user"""
    createdAt: str
    disabled: bool
    name: str
    password: bool
    """whether the user has a password"""
    permissions: list[Permission]
    role: str
    token: NotRequired[str]
    """the new token, if the request asked for one"""
    vhosts: NotRequired[dict[str, VHostPermission]]
    """only in the list of users: what the user may also do over AMQP, by virtual host"""


class UserList(TypedDict):
    users: list[User]


class UserPatch(TypedDict):
    claims: NotRequired[list[str]]
    """replaces all claims"""
    disabled: NotRequired[bool]
    """true: the user can do nothing, and its connections end"""
    password: NotRequired[str]
    """\"\" removes the password; a new password ends the sessions of the user"""
    permissions: NotRequired[list[Permission]]
    """replaces all permissions"""
    role: NotRequired[Literal["admin", "operator", "auditor", "monitor", "application"]]


class UserSettings(TypedDict):
    claims: NotRequired[list[str]]
    """such as groups=platform: a person whose OIDC token has one of these claims has the rights of the user"""
    disabled: NotRequired[bool]
    """true: the user can do nothing. If absent, an existing user stays as it is, and a new one is enabled"""
    permissions: NotRequired[list[Permission]]
    """rights on some channels, besides those of the role"""
    role: NotRequired[Literal["admin", "operator", "auditor", "monitor", "application"]]
    """default application: the user may do only what its permissions allow"""


class UserSpec(TypedDict):
    claims: NotRequired[list[str]]
    """such as groups=platform: a person whose OIDC token has one of these claims has the rights of the user"""
    name: str
    """letters, digits and any of . _ - @"""
    password: NotRequired[str]
    """8 to 1000 bytes; default: the user has no password"""
    permissions: NotRequired[list[Permission]]
    """rights on some channels, besides those of the role"""
    role: NotRequired[Literal["admin", "operator", "auditor", "monitor", "application"]]
    """default application: the user may do only what its permissions allow"""
    token: NotRequired[bool]
    """whether to make a token, too; only this response shows it"""


class VHostExpectation(TypedDict):
    expectedAlerts: NotRequired[list[str]]
    """alerts that are normal for these, besides their own expectedAlerts"""
    expectedWait: NotRequired[str]
    """how long messages may wait, unless the queue has its own expectedWait; the longest of all matches applies"""
    pattern: str
    """regular expression for the names that AMQP clients give their queues and exchanges; the default exchange is amq.default"""


class VHostPermission(TypedDict):
    configure: NotRequired[str]
    """regular expression for what the user may declare and delete"""
    read: NotRequired[str]
    """regular expression for what the user may consume and purge, and for sources of bindings"""
    write: NotRequired[str]
    """regular expression for what the user may publish to, and for destinations of bindings"""


class VHostPolicy(TypedDict):
    applyTo: NotRequired[Literal["all", "queues", "classic_queues", "quorum_queues", "streams", "exchanges"]]
    """default all"""
    definition: Any
    """a JSON object, such as {\"max-length\": 1000}"""
    pattern: str
    """regular expression for names"""
    priority: NotRequired[int]
    """only the matching policy with the highest priority applies"""


class VHostSpec(TypedDict):
    defaultQueueType: NotRequired[Literal["classic", "quorum", "stream"]]
    """x-queue-type of durable queues that clients declare without one; default classic"""
    expectations: NotRequired[dict[str, VHostExpectation]]
    """what is normal for queues, by a name of your choice; unlike policies, all that match a queue apply"""
    permissions: NotRequired[dict[str, VHostPermission]]
    """what users may do over AMQP, by user, besides their other rights"""
    policies: NotRequired[dict[str, VHostPolicy]]
    """RabbitMQ policies by name"""


class VerifyResult(TypedDict):
    differences: list[Difference]
    equal: bool
    missing: NotRequired[list[list[int] | None]]
    """first and last positions of the gaps of the log. A gap that a restore has skipped is no difference"""


class WaitingMessage(TypedDict):
    dueAt: str
    """the message is not delivered before"""
    messageId: int
    priority: int


class WorkingFrame(TypedDict):
    finished: NotRequired[list[str]]
    """receipts of messages whose handler has returned; a settlement says the same"""
    started: NotRequired[list[str]]
    """receipts of messages that a handler has from now on"""
    type: Literal["working"]
