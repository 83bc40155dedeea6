package commands

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// Publish stores messages in a channel, copies them along its links, and returns after the commit. Concurrent
// publishes share transactions.
//
// A request has 1 to 10,000 messages and at most 16 MiB. A payload has at most req.MaxPayload bytes, by default
// 1 MiB, and its default content type is JSON. One refused message refuses the whole request. With req.Partial,
// the other messages are stored, and [Published] has the error. A request with ExpectedVersions may have no messages.
//
// Errors:
//   - channel_not_found
//   - batch_empty, batch_too_large, payload_too_large, headers_too_large, key_too_long, invalid_field
//   - invalid_field: also if CausedBy has an id that no earlier message can have
//   - producer_refused, rate_exceeded, queue_full: the policy of a channel refuses the messages
//   - dedup_conflict: the DedupID was used for other content
//   - version_conflict: a key of a versioned stream is not at the expected version
//   - busy: another transaction has held a FIFO key, a stream or a DedupID for Config.PublishWait
//   - database_unavailable: if the error is Uncertain, the messages may have been stored. With a DedupID it is
//     safe to publish them again.
//
// When the context has ended, a batch may still store the messages. It has copies, so the caller may reuse their slices.
// While the batch runs, Publish may ignore the end of a context that has no deadline.
func (b Broker) Publish(ctx context.Context, req PublishRequest) (PublishResult, error) {
	return b.publisher.Publish(ctx, req)
}

// PublishTx is [Broker.Publish] in the caller's transaction. It waits for other transactions that hold the same FIFO
// keys, streams or DedupIDs. Then it holds them itself, so that nobody else can publish to them until the transaction
// ends. Brokers learn of the messages at the commit.
func (b Broker) PublishTx(ctx context.Context, tx pgx.Tx, req PublishRequest) (PublishResult, error) {
	return b.publisher.PublishTx(ctx, tx, req)
}

// DeclareDurable makes a stream with its first messages, or finds a channel of this name. It does not compare the
// settings of a stream that it finds. A fork of more than 100,000 messages fails with batch_too_large, and one of
// messages that have left the log with events_gone.
func (b Broker) DeclareDurable(ctx context.Context, actor string, spec DurableSpec) (created bool, err error) {
	return b.publisher.DeclareDurable(ctx, actor, spec)
}

// AppendDurable appends up to 100,000 messages, and records the request's sequence numbers in the same transaction. It waits for
// other transactions and fails as [Broker.Publish] does. It can also fail with stream_closed, sequence_conflict, or
// producer_refused for an old epoch; the returned state then has the details.
func (b Broker) AppendDurable(ctx context.Context, a DurableAppend) (DurableState, error) {
	return b.publisher.AppendDurable(ctx, a)
}
