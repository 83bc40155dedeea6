package commands

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"leat/commands/internal/batch"
	"leat/commands/internal/core"
	"leat/commands/internal/deliver"
	"leat/commands/internal/publish"
	"leat/commands/internal/stmt"
	"leat/eventstore"
	"leat/eventstore/domain"
)

// groupMember is a Transaction that shares a round trip and a commit with others.
//
// A group commits only if it needs no decision: every receipt is acked, every point moves, and no message is refused. Otherwise it
// is rolled back, and repeated without the members at fault. Those run alone afterwards, which finds their exact error, or that
// they are duplicates.
type groupMember struct {
	acks      []*deliver.StagedAck
	commits   []*stagedCommit
	publishes []*publish.Staged
	cause     domain.MessageID
	items     int
	bytes     int

	committed bool
	published []PublishResult
	err       error // set if the group has committed although this member was refused
}

// stagedCommit is the commit of a point in a group.
type stagedCommit struct {
	PointCommit
	refused bool
}

func (m *groupMember) Size() (items, weight int) { return m.items, m.bytes }

func (m *groupMember) detach() {
	for _, s := range m.publishes {
		s.Detach()
	}
}

func (m *groupMember) refused() bool {
	return slices.ContainsFunc(m.acks, (*deliver.StagedAck).Refused) || slices.ContainsFunc(m.publishes, (*publish.Staged).Refused) ||
		slices.ContainsFunc(m.commits, func(c *stagedCommit) bool { return c.refused })
}

func newTransactionGroups(env *core.Env) *batch.Coalescer[*groupMember] {
	return &batch.Coalescer[*groupMember]{
		// Transactions often ack the same deliveries, so a second group would only wait for the first. It starts if that is overdue.
		Parallel:  2,
		MinItems:  batch.MaxItems,
		MaxItems:  batch.MaxItems,
		MaxWeight: batch.MaxBytes,
		Run:       func(group []*groupMember) error { return commitGroup(env, group) },
		Separable: func(error) bool { return false }, // commitGroup has done that
		Detach:    (*groupMember).detach,
		Start:     env.Workers.Run,
	}
}

// asGroupMember prepares a transaction for a group. It returns nil if the transaction has to run alone: because it is invalid, is
// large enough for a commit of its own, or has a part whose effect depends on the outcome of the others.
func (b Broker) asGroupMember(ctx context.Context, t Transaction, staged []*publish.Staged) *groupMember {
	m := &groupMember{publishes: staged, items: len(t.Commit)}
	for _, s := range staged {
		messages, bytes := s.Size()
		if messages == 0 {
			return nil
		}
		m.items += messages
		m.bytes += bytes
	}
	for _, req := range t.Ack {
		m.items += len(req.Receipts)
	}
	if len(t.Cancel) > 0 || t.Disjoint || m.items > batch.MinItems {
		return nil
	}
	for _, req := range t.Ack {
		ack, err := b.deliverer.StageAck(ctx, req)
		if err != nil {
			return nil
		}
		m.acks = append(m.acks, ack)
	}
	for _, c := range t.Commit {
		if c.check() != nil {
			return nil
		}
		m.commits = append(m.commits, &stagedCommit{PointCommit: c})
	}
	var err error
	if m.cause, err = t.inferCause(ctx, b.env.Pool); err != nil {
		return nil
	}
	return m
}

// maxGroupAttempts is how often a group runs, before all its remaining members run alone.
const maxGroupAttempts = 4

var errRefusalCommitted = errors.New("a part of the transaction was refused, but PostgreSQL has committed the other parts: " +
	"this leat may not work on this version of PostgreSQL")

// commitGroup commits the members that it can. It fails only if the database is unavailable.
func commitGroup(env *core.Env, group []*groupMember) error {
	for range maxGroupAttempts {
		err := env.Commit(env.Metrics.PublishCommits, groupStatements(group)...)
		if err == nil {
			for _, m := range group {
				m.finish()
				if m.refused() {
					m.err = errRefusalCommitted
					env.Logger.Error("a transaction is not atomic", "error", m.err)
				}
			}
			return nil
		}
		if _, rolledBack := errors.AsType[*pgconn.PgError](err); !rolledBack || eventstore.Unreachable(err) {
			return err
		}
		before := len(group)
		if group = slices.DeleteFunc(group, (*groupMember).refused); len(group) == 0 || len(group) == before {
			break
		}
	}
	return nil
}

// finish does what follows the commit. It runs even if the member's caller has left.
func (m *groupMember) finish() {
	m.committed = true
	m.published = make([]PublishResult, len(m.publishes))
	for _, ack := range m.acks {
		ack.Committed()
	}
	for i, s := range m.publishes {
		m.published[i] = s.Committed()
	}
}

const (
	configureTransactSQL = `-- commands.configureTransact
select set_config('lock_timeout', '` + transactLockTimeout + `', true), set_config('leat.broker_wakes', 'on', true)`
	rollBackRefusalsSQL = `-- commands.rollBackRefusals
select leat_core.roll_back_refusals()`
)

// groupStatements returns the statements of a group. They take locks in the order of a single transaction: acks, points, publishes.
func groupStatements(group []*groupMember) []stmt.Statement {
	var (
		acks      []*deliver.StagedAck
		commits   []*stagedCommit
		publishes publish.Group
	)
	for _, m := range group {
		// A commit may be valid only because an earlier member has moved the same point. Its messages must then come later too.
		follows := slices.ContainsFunc(commits, m.movesPointOf)
		acks = append(acks, m.acks...)
		commits = append(commits, m.commits...)
		publishes.Add(m.publishes, m.cause, follows)
	}
	statements := []stmt.Statement{stmt.NoRow(configureTransactSQL)}
	if len(acks) > 0 {
		statements = append(statements, deliver.StagedAckStatement(acks...))
	}
	slices.SortStableFunc(commits, comparePoints)
	for _, c := range commits {
		statements = append(statements, c.statement())
	}
	statements = append(statements, stmt.NoRow(rollBackRefusalsSQL)) // the publishes would be written in vain
	if writes := publishes.Statements(); len(writes) > 0 {
		statements = append(append(statements, writes...), stmt.NoRow(rollBackRefusalsSQL))
	}
	return statements
}

func comparePoints(a, b *stagedCommit) int {
	return cmp.Or(cmp.Compare(a.Stream, b.Stream), cmp.Compare(a.Point, b.Point), cmp.Compare(a.Lease.Partition, b.Lease.Partition))
}

func (m *groupMember) movesPointOf(other *stagedCommit) bool {
	return slices.ContainsFunc(m.commits, func(c *stagedCommit) bool { return comparePoints(c, other) == 0 })
}

func (c *stagedCommit) statement() stmt.Statement {
	var moved bool
	return c.advanceStatement(&moved).OnError(func() { c.refused = true }).Then(func() error {
		c.refused = !moved
		return nil
	})
}
