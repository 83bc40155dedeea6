package commands

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
	"leat/eventstore"
)

// Limits are the per-request limits.
//
// Deprecated: They are fixed, except for Config.DeadLetterPage and Config.PublishWait.
type Limits struct {
	Payload, Headers, RequestBytes     int // in bytes
	RequestMessages, Receipts, PollMax int
	PollWait                           time.Duration
	RoutingKeys                        int
	LeaseMin, LeaseMax                 time.Duration
	DeadLetterIDs, DeadLetterPage      int
	PublishWait                        time.Duration
}

// DefaultLimits returns the limits of a Broker with the default Config.
//
// Deprecated: See Limits.
func DefaultLimits() Limits {
	return Limits{
		Payload: check.APIPayload, Headers: check.MaxHeaders, RequestBytes: check.MaxRequestBytes,
		RequestMessages: check.MaxMessages, Receipts: check.MaxReceipts, PollMax: check.MaxPoll, PollWait: check.MaxPollWait,
		RoutingKeys: check.MaxPollKeys, LeaseMin: check.MinLease, LeaseMax: check.MaxLease,
		DeadLetterIDs: check.MaxMessageIDs, DeadLetterPage: 100_000, PublishWait: 30 * time.Second,
	}
}

// DefaultPolicy returns the policy of a standard queue that was declared without one.
//
// Deprecated: Read the Policy of the declared Channel.
func DefaultPolicy() Policy {
	return Policy{
		Lease: 30 * time.Second, MaxDeliveries: 5, DedupWindow: 10 * time.Minute, MaxPriority: check.MaxPriority,
		Retry:        Retry{Strategy: Exponential, BaseDelay: time.Second, MaxDelay: 30 * time.Second, Jitter: 0.2},
		NonRetryable: []string{}, Producers: []string{}, DeadLetterKeep: true, Limit: Limit{Overflow: "reject"},
	}
}

// ResumeReplay continues a republish.
//
// Deprecated: Use ResumeRepublish.
func (b *Broker) ResumeReplay(ctx context.Context, req ResumeRequest) (eventstore.Republish, error) {
	return b.ResumeRepublish(ctx, req)
}

// Wake signals that the given queues may have deliverable messages. Without arguments, it applies to all queues.
//
// Deprecated: Use Config.Notifier.Heard.
func (b *Broker) Wake(channels ...eventstore.ChannelID) {
	if len(channels) == 0 {
		channels = []eventstore.ChannelID{eventstore.AnyChannel}
	}
	b.env.Notifier.Heard(channels...)
}

const wakeAtCommitSQL = `-- commands.wakeAtCommit
select leat_core.wake($1)`

// inTx runs a command on a throwaway Broker that works in tx, so that b caches nothing uncommitted. Consumers
// are woken when tx commits.
func inTx[T any](ctx context.Context, b *Broker, tx pgx.Tx, command func(*Broker) (T, error)) (T, error) {
	within := New(Config{Pool: b.env.Pool, Logger: b.env.Logger, Traces: b.env.Traces})
	within.env.DB = tx
	var woken []eventstore.ChannelID
	within.env.Notifier.Subscribe(func(channels ...eventstore.ChannelID) { woken = append(woken, channels...) })
	result, err := command(within)
	if err == nil && len(woken) > 0 {
		err = stmt.Run(ctx, tx, stmt.NoRow(wakeAtCommitSQL, woken))
	}
	return result, err
}

// PollTx is Poll in the caller's transaction.
//
// Deprecated: Use the SQL function leat.poll.
func (b *Broker) PollTx(ctx context.Context, tx pgx.Tx, req PollRequest) ([]Delivery, error) {
	return inTx(ctx, b, tx, func(b *Broker) ([]Delivery, error) { return b.deliverer.PollDirectly(ctx, req) })
}

// AckTx is Ack in the caller's transaction.
//
// Deprecated: Use the SQL function leat.ack.
func (b *Broker) AckTx(ctx context.Context, tx pgx.Tx, req SettleRequest) (SettleResult, error) {
	return inTx(ctx, b, tx, func(b *Broker) (SettleResult, error) { return b.deliverer.AckDirectly(ctx, req) })
}

// NackTx is Nack in the caller's transaction.
//
// Deprecated: Use the SQL function leat.nack.
func (b *Broker) NackTx(ctx context.Context, tx pgx.Tx, req NackRequest) (SettleResult, error) {
	return inTx(ctx, b, tx, func(b *Broker) (SettleResult, error) { return b.Nack(ctx, req) })
}

// ReleaseTx is Release in the caller's transaction.
//
// Deprecated: Use the SQL function leat.release.
func (b *Broker) ReleaseTx(ctx context.Context, tx pgx.Tx, req SettleRequest) (SettleResult, error) {
	return inTx(ctx, b, tx, func(b *Broker) (SettleResult, error) { return b.Release(ctx, req) })
}

// PurgeTx is Purge in the caller's transaction.
//
// Deprecated: Use Purge, which takes the actor first.
func (b *Broker) PurgeTx(ctx context.Context, tx pgx.Tx, queue, actor string) (int64, error) {
	return inTx(ctx, b, tx, func(b *Broker) (int64, error) { return b.Purge(ctx, actor, queue) })
}

// RecoverTx is Recover in the caller's transaction.
//
// Deprecated: Use the SQL function leat.recover.
func (b *Broker) RecoverTx(ctx context.Context, tx pgx.Tx, req RecoverRequest) (DeadLettersResult, error) {
	return inTx(ctx, b, tx, func(b *Broker) (DeadLettersResult, error) { return b.Recover(ctx, req) })
}

// PurgeDeadLettersTx is PurgeDeadLetters in the caller's transaction.
//
// Deprecated: Use PurgeDeadLetters.
func (b *Broker) PurgeDeadLettersTx(ctx context.Context, tx pgx.Tx, req DeadLetters) (DeadLettersResult, error) {
	return inTx(ctx, b, tx, func(b *Broker) (DeadLettersResult, error) { return b.PurgeDeadLetters(ctx, req) })
}

// OpenCircuitTx is OpenCircuit in the caller's transaction.
//
// Deprecated: Use the SQL function leat.open_circuit.
func (b *Broker) OpenCircuitTx(ctx context.Context, tx pgx.Tx, req CircuitRequest) (CircuitResult, error) {
	return inTx(ctx, b, tx, func(b *Broker) (CircuitResult, error) { return b.OpenCircuit(ctx, req) })
}

// CloseCircuitTx is CloseCircuit in the caller's transaction.
//
// Deprecated: Use the SQL function leat.close_circuit.
func (b *Broker) CloseCircuitTx(ctx context.Context, tx pgx.Tx, req CircuitRequest, recoverDead bool) (CircuitResult, error) {
	return inTx(ctx, b, tx, func(b *Broker) (CircuitResult, error) { return b.CloseCircuit(ctx, req, recoverDead) })
}

// ExtendTx is Extend in the caller's transaction.
//
// Deprecated: Use the SQL function leat.extend.
func (b *Broker) ExtendTx(ctx context.Context, tx pgx.Tx, req ExtendRequest) (result SettleResult, until time.Time, err error) {
	result, err = inTx(ctx, b, tx, func(b *Broker) (result SettleResult, err error) {
		result, until, err = b.Extend(ctx, req)
		return result, err
	})
	return result, until, err
}

// DeclareChannelTx is DeclareChannel in the caller's transaction.
//
// Deprecated: Use Together.
func (b *Broker) DeclareChannelTx(ctx context.Context, tx pgx.Tx, actor string, spec ChannelSpec) (Channel, bool, error) {
	return catalog.InTx(b.Declarations, tx).DeclareChannel(ctx, actor, spec)
}

// AlterChannelTx is AlterChannel in the caller's transaction.
//
// Deprecated: Use Together.
func (b *Broker) AlterChannelTx(ctx context.Context, tx pgx.Tx, actor, name string, patch PolicyPatch) (Channel, error) {
	return catalog.InTx(b.Declarations, tx).AlterChannel(ctx, actor, name, patch)
}

// DeleteChannelTx is DeleteChannel in the caller's transaction.
//
// Deprecated: Use Together.
func (b *Broker) DeleteChannelTx(ctx context.Context, tx pgx.Tx, actor, name string, force bool) error {
	return catalog.InTx(b.Declarations, tx).DeleteChannel(ctx, actor, name, force)
}

// DeclareLinkTx is DeclareLink in the caller's transaction.
//
// Deprecated: Use Together.
func (b *Broker) DeclareLinkTx(ctx context.Context, tx pgx.Tx, actor string, spec LinkSpec) (Link, bool, error) {
	return catalog.InTx(b.Declarations, tx).DeclareLink(ctx, actor, spec)
}

// AlterLinkTx is AlterLink in the caller's transaction.
//
// Deprecated: Use Together.
func (b *Broker) AlterLinkTx(ctx context.Context, tx pgx.Tx, actor string, id eventstore.LinkID, patch LinkPatch) (Link, error) {
	return catalog.InTx(b.Declarations, tx).AlterLink(ctx, actor, id, patch)
}

// DeleteLinkTx is DeleteLink in the caller's transaction.
//
// Deprecated: Use Together.
func (b *Broker) DeleteLinkTx(ctx context.Context, tx pgx.Tx, actor string, id eventstore.LinkID) error {
	return catalog.InTx(b.Declarations, tx).DeleteLink(ctx, actor, id)
}

// DeclareRelayTx is DeclareRelay in the caller's transaction.
//
// Deprecated: Use Together.
func (b *Broker) DeclareRelayTx(ctx context.Context, tx pgx.Tx, actor string, spec RelaySpec) (created bool, err error) {
	return catalog.InTx(b.Declarations, tx).DeclareRelay(ctx, actor, spec)
}

// DeleteRelayTx is DeleteRelay in the caller's transaction.
//
// Deprecated: Use Together.
func (b *Broker) DeleteRelayTx(ctx context.Context, tx pgx.Tx, actor, name string) error {
	return catalog.InTx(b.Declarations, tx).DeleteRelay(ctx, actor, name)
}

// SkipRelayTx is SkipRelay in the caller's transaction.
//
// Deprecated: Use Together.
func (b *Broker) SkipRelayTx(ctx context.Context, tx pgx.Tx, actor, name string, offset int64) error {
	return catalog.InTx(b.Declarations, tx).SkipRelay(ctx, actor, name, offset)
}
