package commands_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Dead letters that are redriven become new messages of another channel, with the same
// origins and contents. They leave their old queue.
func TestRedrive(t *testing.T) {
	t.Parallel()
	for _, target := range []string{spec.Standard, spec.FIFO} {
		t.Run(target, func(t *testing.T) {
			t.Parallel()
			modes(t, func(t *testing.T, b broker) {
				b.declare("to", target, commands.PolicyPatch{})
				dead := b.makeDead("q", "k", numbered(10)...)
				req := byID(dead[3], dead[5])
				req.To = "to"
				require.EqualValues(t, 2, b.recover(req).Done)
				require.Equal(t, map[domain.MessageID]domain.Code{
					dead[3]: domain.MessageNotDead, dead[5]: domain.MessageNotDead,
				}, failures(b.recover(req)))
				b.verify()

				all := everything()
				all.To, all.TTL = "to", time.Hour
				res := b.recover(all)
				require.EqualValues(t, 8, res.Done)
				require.Zero(t, res.Remaining)
				require.Empty(t, b.states("q"))
				got := b.receive("to", 10)
				want := []string{"3", "5", "0", "1", "2", "4", "6", "7", "8", "9"}
				require.Equal(t, want, payloads(got))
				require.Equal(t, dead[3], got[0].OriginMessageID)
				require.Greater(t, got[0].Receipt.Message, dead[9])
				b.verify()
			})
		})
	}
}

// Messages without a route in the target stay dead.
func TestRedriveIntoNowhere(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	_, _, err := b.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "x", Kind: spec.Exchange, Type: spec.Fanout})
	require.NoError(t, err)
	dead := b.makeDead("q", "k", "1")
	for to, code := range map[string]domain.Code{
		"nowhere": domain.ChannelNotFound, "q": domain.InvalidField, "..": domain.InvalidField,
	} {
		req := everything()
		req.To = to
		_, err := b.Recover(ctx, req)
		require.Equal(t, code, refusal(t, err).Code, to)
	}
	req := byID(dead...)
	req.To = "x"
	require.Equal(t, map[domain.MessageID]domain.Code{dead[0]: domain.Unroutable}, failures(b.recover(req)))
	all := everything()
	all.To = "x"
	res := b.recover(all)
	require.Zero(t, res.Done)
	require.EqualValues(t, 1, res.Remaining)
	b.verify()
}

// The SQL function leat.recover redrives dead letters to another channel in the caller's transaction.
func TestRedriveFromSQL(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{})
	b.declare("to", spec.Standard, commands.PolicyPatch{})
	dead := b.makeDead("q", "k", "1", "2", "3")
	require.Equal(t, []string{"recovered", "not_found", "recovered"},
		texts(t, b.pool, `select result from leat.recover('q', $1, target => 'to')`, []int64{int64(dead[1]), 1 << 40, int64(dead[1])}))
	require.Equal(t, []string{"(2,0,0,0,0,0)"}, texts(t, b.pool, `select r::text from leat.recover_all('q', target => 'to', reason => 'rejected') r`))
	require.Empty(t, b.states("q"))
	require.Equal(t, []string{"2", "1", "3"}, payloads(b.receive("to", 3)))
	for sql, code := range map[string]domain.Code{
		`select leat.recover('q', '{}', target => 'to')`:                    domain.InvalidField,
		`select leat.recover('q', '{1}', target => 'q')`:                    domain.InvalidField,
		`select leat.recover('q', '{1}', target => '')`:                     domain.ChannelNotFound,
		`select leat.recover_all('q', target => 'no')`:                      domain.ChannelNotFound,
		`select leat.recover_all('q', target => 'to', reason => 'boredom')`: domain.InvalidField,
	} {
		refusedSQL(t, b, code, sql)
	}
	b.verify()
}

// A redrive to a channel that is being deleted has to be repeated. The deletion may wait
// for the queue that the redrive holds.
func TestRedriveIntoWhatIsAboutToBeDeleted(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("to", spec.Standard, commands.PolicyPatch{})
	b.declare("f", spec.Standard, commands.PolicyPatch{})
	_, _, err := b.DeclareLink(ctx, "test", spec.LinkSpec{Source: "f", Target: "to"})
	require.NoError(t, err)
	b.publish("f", commands.Message{Payload: []byte("1")})
	b.nack(commands.DeadLetterAction, b.receive("f", 1)...)
	deleted := b.deleteBehindAPublish("to", "to")
	require.Equal(t, []string{"busy"}, texts(t, b.pool, `
		select r.result from leat.recover('f', array(select m.message_id from leat.dead_letters m), target => 'to') r`))
	deleted()
	require.Equal(t, "dead:1", b.states("f"))
	b.verify()
}

// A queue dead-letters to an exchange that routes back to it. Dead-lettering a message while both are being deleted
// must not deadlock.
func TestDeadLettersOfWhatIsAboutToBeDeleted(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	_, _, err := b.DeclareChannel(ctx, "test", commands.ChannelSpec{Name: "x", Kind: spec.Exchange, Type: spec.Fanout})
	require.NoError(t, err)
	b.declare("f", spec.Standard, commands.PolicyPatch{DeadLetterTo: new("x"), MaxDeliveries: new(1)})
	b.declare("other", spec.Standard, commands.PolicyPatch{})
	_, _, err = b.DeclareLink(ctx, "test", spec.LinkSpec{Source: "x", Target: "f"})
	require.NoError(t, err)
	b.publishTexts("f", "", "1", "2")
	b.publishTexts("other", "", "1")
	got := b.receive("f", 1)
	b.poll(commands.PollRequest{Queue: "f", Max: 1, Lease: 100 * time.Millisecond})
	b.poll(commands.PollRequest{Queue: "other", Max: 1, Lease: 200 * time.Millisecond})
	deleted := b.deleteBehindAPublish("f", "f")
	nacked := make(chan error, 1)
	go func() {
		res, err := b.Nack(ctx, commands.NackRequest{SettleRequest: settle("f", got...), Action: commands.DeadLetterAction})
		if errors.Is(err, &domain.Error{Code: domain.ChannelNotFound}) {
			err = nil // a blocked nack starts again every 500 ms, and the deletion has committed between two attempts
		} else if err == nil && len(res.Failed) != 1 {
			err = fmt.Errorf("settled %d", res.Settled)
		}
		nacked <- err
	}()
	require.Eventually(t, func() bool {
		return counted(t, b.pool, `select count(*) from pg_stat_activity
			where datname = current_database() and wait_event = 'advisory' and query ~ '^-- commands.nack'`) > 0
	}, timeout, 5*time.Millisecond, "the nack does not wait for the deletion")
	b.waitStates("other", "ready:1") // the pending deletion does not block the sweeper's work on other queues
	deleted()
	require.NoError(t, <-nacked)
	b.verify()
}

// deleteBehindAPublish deletes a channel, which waits for an open publish. The returned
// function ends the publish and waits for the deletion.
func (b broker) deleteBehindAPublish(name, channel string) func() {
	b.t.Helper()
	open, err := b.pool.Begin(ctx)
	require.NoError(b.t, err)
	_, err = open.Exec(ctx, `select leat.publish($1, 'open')`, channel)
	require.NoError(b.t, err)
	deleted := make(chan error, 1)
	go func() {
		_, err := b.pool.Exec(ctx, `select leat_core.delete_channel($1, true, 'test')`, name)
		deleted <- err
	}()
	require.Eventually(b.t, func() bool {
		return len(texts(b.t.(*testing.T), b.pool, `
			select mode from pg_locks where locktype = 'advisory' and classid = leat_core.lock_class('channel') and not granted and mode = 'ExclusiveLock'
			and database = (select oid from pg_database where datname = current_database())`)) == 1
	}, timeout, 5*time.Millisecond)
	return func() {
		b.t.Helper()
		require.NoError(b.t, open.Commit(ctx))
		require.NoError(b.t, <-deleted)
	}
}

// The cost of a redrive must not be quadratic in the number of runs. The runs are split once, not again for each
// deleted row.
func TestRedriveSplitsOnce(t *testing.T) {
	t.Parallel()
	b := setupOwn(t)
	b.declare("q", spec.FIFO, commands.PolicyPatch{})
	b.withoutCircuit()
	b.declare("to", spec.Standard, commands.PolicyPatch{})
	for _, key := range numbered(5) {
		b.makeDead("q", key, "1", "2")
	}
	require.NoError(t, pgx.BeginFunc(ctx, b.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `set local track_functions = 'all'`); err != nil {
			return err
		}
		var redriven, calls int64
		require.NoError(t, tx.QueryRow(ctx, `select recovered from leat.recover_all('q', target => 'to')`).Scan(&redriven))
		require.EqualValues(t, 10, redriven)
		err := tx.QueryRow(ctx, `select calls from pg_stat_xact_user_functions where schemaname = 'leat_core' and funcname = 'split_runs'`).Scan(&calls)
		require.LessOrEqual(t, calls, int64(2))
		return err
	}))
	b.verify()
}
