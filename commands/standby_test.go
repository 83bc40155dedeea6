package commands_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// G2: an operator cancels commits that wait for the synchronous standby. Then only the primary has them, and it may
// die. The broker does not confirm such a call, or its repetition, before the standby has it.
func TestG2CommitWithoutStandby_System(t *testing.T) {
	t.Parallel()
	small := map[string]string{"fsync": "off"}
	primary := dbtest.Cluster(t, small)
	standby := dbtest.Standby(t, primary, small)
	b := wired(t, primary.URL())
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	b.publish("q", commands.Message{})
	held := b.receive("q", 1)[0]
	calls := map[string]func() (again bool, err error){
		"publish": func() (bool, error) {
			res, err := b.Publish(ctx, commands.PublishRequest{Channel: "q", Messages: []commands.Message{{DedupID: "once"}}})
			return err == nil && res.Messages[0].Duplicate, err
		},
		"ack": func() (bool, error) {
			res, err := b.Ack(ctx, settle("q", held))
			return res.AlreadySettled == 1, err
		},
	}
	type response struct {
		again bool
		err   error
	}
	start := func(call func() (bool, error)) chan response {
		responses := make(chan response, 1)
		go func() {
			again, err := call()
			responses <- response{again, err}
		}()
		return responses
	}
	// Filter by query text, because the sweeper's commits also wait for the standby.
	waiting := `select count(*) from pg_stat_activity where wait_event = 'SyncRep' and query ~ 'commands.(publish|ack|receiptOutcomes)'`

	standby.Kill()
	for name, call := range calls {
		responses := start(call)
		require.Eventually(t, func() bool {
			_, err := b.pool.Exec(ctx, `select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep'`)
			require.NoError(t, err)
			return len(responses) == 1
		}, forgiving, 20*time.Millisecond, name)
		require.ErrorIs(t, (<-responses).err, &domain.Error{Code: domain.DatabaseUnavailable}, name)
	}
	published, acked := start(calls["publish"]), start(calls["ack"])
	require.Eventually(t, func() bool {
		var n int
		require.NoError(t, b.pool.QueryRow(ctx, waiting).Scan(&n))
		return n == 2
	}, forgiving, 20*time.Millisecond)
	require.Empty(t, published)
	require.Empty(t, acked)
	require.NoError(t, standby.Restart(t.Context()))
	require.Equal(t, response{again: true}, <-published)
	require.Equal(t, response{again: true}, <-acked)
}

// G7: a caller that leaves does not end its commit's wait for the synchronous standby. Other sessions, and so subscribers, would
// then see a message that a failover loses.
func TestG7CallerLeavesBeforeTheStandbyResponds_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off"})
	setup := serve(t, connect(t, server.URL()), commands.Config{})
	setup.stream("s", commands.PolicyPatch{})
	setup.declare("q", spec.Standard, commands.PolicyPatch{})
	nameStandbys := func(names string) {
		exec(t, setup.pool, fmt.Sprintf(`alter system set synchronous_standby_names = '%s'`, names))
		exec(t, setup.pool, `select pg_reload_conf()`)
	}
	waiting := func() int {
		return len(texts(t, setup.pool, `select pid::text from pg_stat_activity where wait_event = 'SyncRep' and application_name = 'leaves'`))
	}
	stored := func() []string {
		return texts(t, setup.pool, `select kind::text from leat.events where actor = 'leaves' order by 1`)
	}
	nameStandbys("absent")
	require.Eventually(t, func() bool { // commits wait only once the checkpointer has read the setting
		short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		defer cancel()
		_, _ = setup.pool.Exec(short, `select leat_core.force_wal_write()`) // it succeeds, or times out
		return len(texts(t, setup.pool, `select pid::text from pg_stat_activity where wait_event = 'SyncRep'`)) > 0
	}, forgiving, time.Millisecond)

	b := serve(t, connect(t, server.URL()+"&application_name=leaves"), commands.Config{})
	for i, call := range []func(context.Context) error{
		func(ctx context.Context) error { // with a cancel, it is an explicit transaction
			_, err := b.Transact(ctx, commands.Transaction{
				Cancel:  []commands.CancelRequest{{Queue: "q", RoutingKey: "k"}},
				Publish: []commands.PublishRequest{{Channel: "s", Actor: "leaves", Messages: []commands.Message{{}}}},
			})
			return err
		},
		func(ctx context.Context) error {
			_, _, err := b.DeclareChannel(ctx, "leaves", commands.ChannelSpec{Name: "new"})
			return err
		},
	} {
		calling, leave := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- call(calling) }()
		require.Eventually(t, func() bool { return waiting() == i+1 }, forgiving, 10*time.Millisecond)
		leave()
		require.Error(t, <-ended)
	}
	b.stop()
	b.pool.Close() // this waits for any cancel request
	require.Equal(t, 2, waiting())
	require.Empty(t, stored())
	nameStandbys("")
	require.Eventually(t, func() bool { return len(stored()) == 2 }, forgiving, 10*time.Millisecond)
}

// G2: the database goes away when a part of the messages is stored. Their publisher learns that, and need not publish
// them again.
func TestG2PartlyStored_System(t *testing.T) {
	t.Parallel()
	dbtest.NoHostileLimit(t) // two open transactions publish to one queue
	server := dbtest.Cluster(t, map[string]string{"fsync": "off"})
	b := wired(t, server.URL())
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	open, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = open.Rollback(ctx) }()
	_, err = open.Exec(ctx, `select leat.publish('f', 'first', 'held')`)
	require.NoError(t, err)
	type response struct {
		result commands.PublishResult
		err    error
	}
	responses := make(chan response, 1)
	go func() {
		result, err := b.Publish(ctx, commands.PublishRequest{
			Channel: "f", Partial: true, Messages: []commands.Message{{RoutingKey: "free"}, {RoutingKey: "held"}},
		})
		responses <- response{result, err}
	}()
	require.Eventually(t, func() bool { return len(b.events()) == 1 }, forgiving, 10*time.Millisecond)
	b.publishTexts("f", "other", "x") // FIFO publishes run one batch at a time, so the broker has the response to the first
	server.Kill()
	got := <-responses
	require.NoError(t, got.err)
	require.Nil(t, got.result.Messages[0].Err)
	require.Equal(t, domain.DatabaseUnavailable, got.result.Messages[1].Err.Code)
}
