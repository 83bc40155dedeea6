package replication

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// maxPartitions is the largest number of members that can share a stream.
const maxPartitions = 64

// PointsConfig configures Points. Fields without a default are required.
type PointsConfig struct {
	Pool   *pgxpool.Pool
	Logger *slog.Logger // default slog.Default()
	// Broker is the id of this broker, as in leat.brokers. Default: a random text.
	Broker string
}

// Points changes the replication points of streams, and knows their members in this broker.
type Points struct {
	pool             *pgxpool.Pool
	logger           *slog.Logger
	brokerID         string
	committer        committer
	fullPollSchedule eventstore.QuietScan // decides when to poll the cursors; only maintainLeases uses it

	mu                sync.Mutex
	members           map[*membership]struct{}
	leaving           map[*membership][]*offsetCommit // departed members, with their final commits
	wake              chan struct{}
	autoCommitPending chan struct{} // a member may have automatic commits to store
}

// NewPoints returns the points of a database. Run renews the leases of their members.
func NewPoints(cfg PointsConfig) *Points {
	if cfg.Logger == nil {
		cfg.Logger = slog.Default()
	}
	if cfg.Broker == "" {
		cfg.Broker = rand.Text()
	}
	return &Points{
		pool: cfg.Pool, logger: cfg.Logger, brokerID: cfg.Broker,
		committer:         committer{pool: cfg.Pool, logger: cfg.Logger},
		members:           map[*membership]struct{}{},
		leaving:           map[*membership][]*offsetCommit{},
		wake:              make(chan struct{}, 1),
		autoCommitPending: make(chan struct{}, 1),
	}
}

const declarePointSQL = `-- replication.declarePoint
select d.created
from leat_core.declare_point($1, $2, nullif($3, 0), $4, $5, $6, nullif($7::bigint, 0), nullif($8, ''), leat_core.parsed_match($9), $10) d`

// Declare makes a point, or finds an existing point, whatever its position is. An
// existing point may have any multiple of partitions, for which 0 means 1.
func (p *Points) Declare(
	ctx context.Context, actor, stream, point string, partitions int, start domain.Start,
) (created bool, err error) {
	return p.DeclareMatching(ctx, actor, stream, point, partitions, start, nil)
}

// DeclareMatching creates a replication point with a message filter, unless the point exists. It returns point_conflict
// if an existing point has a different filter and match is not nil, and point_not_found if a configuration has pruned the point.
func (p *Points) DeclareMatching(
	ctx context.Context, actor, stream, point string, partitions int, start domain.Start, match *spec.Match,
) (created bool, err error) {
	return p.declare(ctx, actor, stream, point, partitions, start, match, false)
}

// Recreate is DeclareMatching for an operator, who may also create a point that was pruned.
func (p *Points) Recreate(
	ctx context.Context, actor, stream, point string, partitions int, start domain.Start, match *spec.Match,
) (created bool, err error) {
	return p.declare(ctx, actor, stream, point, partitions, start, match, true)
}

func (p *Points) declare(
	ctx context.Context, actor, stream, point string, partitions int, start domain.Start, match *spec.Match, recreates bool,
) (created bool, err error) {
	if err := validatePointArgs(actor, stream, point); err != nil {
		return false, err
	}
	if partitions < 0 || partitions > maxPartitions {
		return false, invalidFieldError("partitions", "must be from 1 to %d", maxPartitions)
	}
	at, err := startArgs(start)
	if err != nil {
		return false, err
	}
	var rule []byte
	if match != nil {
		if rule, err = json.Marshal(match); err != nil {
			return false, invalidFieldError("match.headers", "must be a JSON object")
		}
	}
	return queryOne[bool](ctx, p.pool, declarePointSQL, append([]any{stream, point, partitions}, append(at, actor, nullIfZero(string(rule)), recreates)...)...)
}

const findStreamSQL = `-- replication.findStream
select f.channel_id, f.epoch
from leat_core.find_start($1) f`

// streamIncarnation is the channel ID and epoch that a stream name currently resolves to.
type streamIncarnation struct {
	Channel domain.ChannelID
	Epoch   domain.Position
}

// Commit notes that a consumer has processed all messages up to and including a position.
// With a lease, this concerns the partition of the lease, and the lease must still be
// valid. Without a lease, it concerns all partitions, whichever members read them. A caller
// may repeat a commit. A lower offset is refused with commit_behind, and an offset after
// the stream's end with offset_ahead. Commit returns after the transaction, which many
// callers share.
func (p *Points) Commit(
	ctx context.Context, actor, stream, point string, lease domain.Lease, last domain.StreamPosition,
) error {
	return p.CommitIn(ctx, actor, stream, point, 0, lease, last)
}

// CommitIn is like Commit, but returns point_moved if the point's generation, which a reset changes, is no longer the
// one in which the message was delivered. A generation of 0 is not checked.
func (p *Points) CommitIn(
	ctx context.Context, actor, stream, point string, generation domain.Position, lease domain.Lease, last domain.StreamPosition,
) error {
	return p.CommitAs(ctx, actor, stream, point, domain.Reader{}, generation, lease, last)
}

// CommitAs commits a position on behalf of a specific reader of a replication point that has no consumer group. It
// returns point_taken if another reader has taken over, and point_moved if the point has been reset since the given
// generation.
func (p *Points) CommitAs(
	ctx context.Context, actor, stream, point string,
	reader domain.Reader, generation domain.Position, lease domain.Lease, last domain.StreamPosition,
) error {
	if err := validatePointArgs(actor, stream, point); err != nil {
		return err
	}
	if last.Offset < 0 {
		return invalidFieldError("offset", "must not be negative")
	}
	id, err := queryStruct[streamIncarnation](ctx, p.pool, findStreamSQL, stream)
	if err != nil {
		return err
	}
	partition := lease.Partition
	if lease.Generation == 0 {
		partition = everyPartition
	}
	return retryWhileAhead(ctx, func() error {
		return p.committer.submit(ctx, &offsetCommit{
			channel: id.Channel, stream: stream, point: point, partition: partition, lastOffset: last.Offset, epoch: last.Epoch,
			leaseID: lease.Generation, actor: actor, pointGeneration: generation, subscriptionID: reader.Subscription,
		})
	})
}

const resetPointSQL = `-- replication.resetPoint
select leat_core.reset_point($1, $2, $3, $4, $5, nullif($6::bigint, 0), nullif($7, ''), forward_only => $8)`

const resetOvertakenSQL = `-- replication.resetOvertaken
select leat_core.move_to_oldest($1, $2, nullif($3, ''), floats => true)`

// ResetMode says which moves a reset may make.
type ResetMode int

const (
	// ResetAnywhere moves all partitions, back or ahead.
	ResetAnywhere ResetMode = iota
	// ResetForward leaves alone a point that has passed the position. The error is point_moved if only some partitions have.
	ResetForward
	// ResetOvertaken moves to the earliest message only those partitions that retention has overtaken. It moves none back, so
	// it ends no subscription.
	ResetOvertaken
)

// resetStatement returns the SQL of a reset, and its arguments after the stream and the point.
func resetStatement(actor, stream, point string, start domain.Start, mode ResetMode) (sql string, args []any, err error) {
	if err := validatePointArgs(actor, stream, point); err != nil {
		return "", nil, err
	}
	if mode == ResetOvertaken {
		return resetOvertakenSQL, []any{actor}, nil
	}
	args, err = startArgs(start)
	return resetPointSQL, append(args, actor, mode == ResetForward), err
}

// Reset moves a point to any position, back or ahead. Subscriptions to the point end with point_moved. They continue at
// the new position when their consumers reconnect.
func (p *Points) Reset(ctx context.Context, actor, stream, point string, start domain.Start) error {
	return p.ResetWith(ctx, actor, stream, point, start, ResetAnywhere)
}

// ResetWith is Reset, but makes only the moves that a mode allows.
func (p *Points) ResetWith(ctx context.Context, actor, stream, point string, start domain.Start, mode ResetMode) error {
	sql, args, err := resetStatement(actor, stream, point, start, mode)
	if err != nil {
		return err
	}
	if mode != ResetOvertaken {
		p.flushEverywhere(ctx, stream, point) // store pending acks first, or the reset would log handled messages as skipped
	}
	return p.execPointChange(ctx, sql, stream, point, args...)
}

const alignPointSQL = `-- replication.alignPoint
select leat_core.align_point($1, $2, $3, $4, nullif($5, ''))`

// Align resets a point to the offset at which its read model continues, unless the point's generation has changed, for
// example by another reset. Unlike Reset, it does not record any messages as skipped on purpose.
func (p *Points) Align(ctx context.Context, actor, stream, point string, generation domain.Position, to domain.Offset) error {
	if err := validatePointArgs(actor, stream, point); err != nil {
		return err
	}
	return p.execPointChange(ctx, alignPointSQL, stream, point, generation, to, actor)
}

const acceptResetSQL = `-- replication.acceptReset
select leat_core.accept_reset($1, $2, $3, nullif($4, ''))`

// AcceptReset records that a projector can go on after the operators' resets of its point, unless the point's generation has changed.
func (p *Points) AcceptReset(ctx context.Context, actor, stream, point string, generation domain.Position) error {
	if err := validatePointArgs(actor, stream, point); err != nil {
		return err
	}
	return p.execPointChange(ctx, acceptResetSQL, stream, point, generation, actor)
}

const pausePointSQL = `-- replication.pausePoint
with altered as (
    update leat.points p
    set paused = $4
    from leat_core.find_start($1, hold => true) s
    where p.channel_id = s.channel_id and p.name = $2
    returning p.channel_id
)
select leat_core.append('point.altered', a.channel_id, nullif($3, ''), null, jsonb_build_object('point', $2::text, 'paused', $4::text))
from altered a`

// Pause keeps messages from the readers of a point, for this reason, until it is resumed. The
// readers stay connected, and may commit. "" resumes the point. Other brokers follow within a
// second.
func (p *Points) Pause(ctx context.Context, actor, stream, point, reason string) error {
	if err := validatePointArgs(actor, stream, point); err != nil {
		return err
	}
	if err := validateLabel("paused", reason); err != nil {
		return err
	}
	return p.execPointChange(ctx, pausePointSQL, stream, point, actor, reason)
}

const deletePointSQL = `-- replication.deletePoint
select from leat_core.delete_point($1, $2, nullif($3, '')) d (existed) where d.existed`

// Delete deletes a point. Subscriptions to the point end with point_not_found.
func (p *Points) Delete(ctx context.Context, actor, stream, point string) error {
	if err := validatePointArgs(actor, stream, point); err != nil {
		return err
	}
	return p.execPointChange(ctx, deletePointSQL, stream, point, actor)
}

// execPointChange runs a statement that returns a row if the point exists. Then it wakes Run, which
// tells the members.
func (p *Points) execPointChange(ctx context.Context, sql, stream, point string, args ...any) error {
	tag, err := p.pool.Exec(ctx, sql, append([]any{stream, point}, args...)...)
	if err != nil {
		return eventstore.FromPg(err)
	}
	if tag.RowsAffected() == 0 {
		return domain.NewError(domain.PointNotFound, "Stream %s has no point %s.", stream, point)
	}
	p.wakeUp()
	return nil
}

// Changed tells the members in this broker at once that a point was changed by other means than Points.
func (p *Points) Changed() { p.wakeUp() }

// startKinds maps each StartKind to the kind argument of leat_core.find_start.
var startKinds = map[domain.StartKind]string{
	domain.StartLatest: "latest", domain.StartEarliest: "earliest",
	domain.StartOffset: "offset", domain.StartTime: "time",
}

// startArgs are the arguments of leat_core.find_start: kind, offset, time and epoch.
func startArgs(s domain.Start) ([]any, error) {
	kind, ok := startKinds[s.Kind]
	if !ok {
		return nil, invalidFieldError("from", "must be earliest, latest, an offset or a time")
	}
	if s.Offset < 0 {
		return nil, invalidFieldError("from", "must not be negative")
	}
	if s.Epoch < 0 {
		return nil, invalidFieldError("epoch", "must not be negative")
	}
	var at *time.Time
	if s.Kind == domain.StartTime {
		if y := s.Time.Year(); y < 1 || y > 9999 {
			return nil, invalidFieldError("from", "must be a time from year 1 to 9999")
		}
		at = &s.Time
	}
	return []any{kind, s.Offset, at, s.Epoch}, nil
}

func validatePointArgs(actor, stream, point string) error {
	if !eventstore.IsName(stream) {
		return streamNotFoundError(stream)
	}
	if !eventstore.IsName(point) {
		return invalidFieldError("point", eventstore.NameRule)
	}
	return validateLabel("actor", actor)
}

func validateLabel(field, s string) error {
	if !eventstore.IsLabel(s) {
		return invalidFieldError(field, eventstore.LabelRule)
	}
	return nil
}

func invalidFieldError(field, format string, args ...any) *domain.Error {
	e := domain.NewError(domain.InvalidField, format, args...)
	e.Field = field
	return e
}

// querier is the common part of a pool and a transaction.
type querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

func queryOne[T any](ctx context.Context, db querier, sql string, args ...any) (T, error) {
	rows, err := db.Query(ctx, sql, args...)
	if err != nil {
		var none T
		return none, eventstore.FromPg(err)
	}
	value, err := pgx.CollectExactlyOneRow(rows, pgx.RowTo[T])
	return value, eventstore.FromPg(err)
}

func queryStruct[T any](ctx context.Context, db querier, sql string, args ...any) (T, error) {
	rows, err := db.Query(ctx, sql, args...)
	if err != nil {
		var none T
		return none, eventstore.FromPg(err)
	}
	value, err := pgx.CollectExactlyOneRow(rows, pgx.RowToStructByPos[T])
	return value, eventstore.FromPg(err)
}

func queryStructs[T any](ctx context.Context, db querier, sql string, args ...any) ([]T, error) {
	rows, err := db.Query(ctx, sql, args...)
	if err != nil {
		return nil, eventstore.FromPg(err)
	}
	list, err := pgx.CollectRows(rows, pgx.RowToStructByPos[T])
	return list, eventstore.FromPg(err)
}
