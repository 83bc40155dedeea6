package commands_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
)

// A channel is auto-deleted only if it is provably idle. Each case changes one sign of use for channels that have
// otherwise been idle for twice their DeleteAfter.
func TestDeletionNeedsProof(t *testing.T) {
	t.Parallel()
	b := setup(t)
	hour := commands.PolicyPatch{DeleteAfter: new(time.Hour)}
	b.declare("q", spec.Standard, commands.PolicyPatch{DeleteAfter: new(time.Hour), DeadLetterExpired: new(true)})
	for _, spec := range []commands.ChannelSpec{
		{Name: "s", Kind: spec.Stream, Policy: hour},
		{
			Name: "format2", Policy: commands.PolicyPatch{DeleteAfter: new(40 * time.Second)},
			AMQP: []byte(`{"autoDelete": true, "arguments": {"x-expires": 86400000}}`),
		},
	} {
		_, _, err := b.DeclareChannel(ctx, "", spec)
		require.NoError(t, err)
	}
	b.publishTexts("q", "", "1")
	b.stop()
	age(t, b.pool, "channels.declared_at")
	const (
		join   = `insert into leat.brokers (id, looks, since, until, served_at) values `
		report = `; update leat.brokers set served_at = 'infinity'`
		forget = `; delete from leat.queue_uses`
		mirror = `insert into leat.mirrors (name, channel_id, target, next) select 'm', id, 'nats://127.0.0.1/S', 0 from leat.channels where name = 's'`
	)
	const corrected = `select leat_core.report_service('a', '{}', false); update leat.brokers set resumed_at = resumed_at - interval '10 min'` + report
	exec(t, b.pool, join+`('a', false, now() - interval '2 h', 'infinity', 'infinity')`)
	for name, c := range map[string]struct{ change, expired string }{
		"idle":                  {`select`, "q s"},
		"database crashed":      {`delete from leat.brokers`, ""},
		"broker frozen":         {`update leat.brokers set served_at = now() - interval '3 s'`, ""},
		"broker thawed":         {`update leat.brokers set served_at = now() - interval '3 s'; select leat_core.report_service('a', '{}', false)` + report, ""},
		"report failed":         {`update leat.brokers set served_at = now(); select leat_core.report_service('a', '{}', true)` + report, ""},
		"after a long outage":   {`update leat.brokers set resumed_at = now() - interval '10 min', downtime = '90 min'`, ""},
		"after a short outage":  {`update leat.brokers set resumed_at = now() - interval '10 min', downtime = '1 min'`, "q s"},
		"clock was ahead":       {`update leat.brokers set served_at = now(), resumed_at = now() + interval '1 year'; ` + corrected, "q s"},
		"another broker frozen": {join + `('b', false, now() - interval '2 h', 'infinity', now() - interval '3 s')`, ""},
		"another broker gone":   {join + `('b', false, now() - interval '2 h', now() - interval '2 min', now() - interval '3 min')`, "q s"},
		"subscribed":            {`select leat_core.report_service('b', '{s}', false)`, "q"},
		"leased":                {`select leat.poll('q')` + forget, "s"},
		"leases being rebuilt":  {`select leat_core.lose_views()`, "s"},
		"just acked":            {`select leat.ack('q', array[p.receipt]) from leat.poll('q') p` + forget, "s"},
		"dead letter is due":    {`update leat.queue_runs set expires_at = now() - interval '90 min'`, "s"},
		"message outlived it":   {`update leat.queue_runs set expires_at = now() - interval '1 min'`, "q s"},
		"mirrored":              {mirror, "q"},
		"mirror just deleted":   {mirror + `; select leat_core.report_service('b', '{}', false); delete from leat.mirrors`, "q"},
	} {
		t.Run(name, func(t *testing.T) {
			tx, err := b.pool.Begin(ctx)
			require.NoError(t, err)
			defer func() { require.NoError(t, tx.Rollback(ctx)) }()
			_, err = tx.Exec(ctx, c.change)
			require.NoError(t, err)
			var expired string
			require.NoError(t, tx.QueryRow(ctx, `select coalesce(string_agg(c.name, ' ' order by c.name), '')
				from leat.channels c where not leat_core.channel_in_use(c, true)`).Scan(&expired))
			require.Equal(t, c.expired, expired)
		})
	}
}

// A subscriber keeps its stream from being auto-deleted, even if DeleteAfter is set after it subscribed.
func TestUseIsReported(t *testing.T) {
	t.Parallel()
	b := setup(t)
	_, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "s", Kind: spec.Stream})
	require.NoError(t, err)
	defer b.Use(ctx, "s")()
	_, err = b.AlterChannel(ctx, "", "s", commands.PolicyPatch{DeleteAfter: new(time.Hour)})
	require.NoError(t, err)
	exec(t, b.pool, `delete from leat.queue_uses`)
	require.Eventually(t, func() bool {
		b.runTask("consumers")
		return len(texts(t, b.pool, `select used_until::text from leat.queue_uses`)) > 0
	}, timeout, 10*time.Millisecond)
}

func TestRedeliveredAfterACrash_System(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, nil)
	b := wired(t, server.URL())
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	b.publishTexts("q", "", "1", "2", "3")
	first := b.receive("q", 1)[0]
	require.False(t, first.Redelivered)
	b.ack("q", first)

	server.Kill()
	require.NoError(t, server.Restart(ctx))
	b.pool.Reset()
	second := b.receive("q", 1)[0]
	require.False(t, second.Redelivered, "a crash loses no delivery")

	exec(t, b.pool, `select leat_core.notice_restore(true); update leat.home set cluster = 0; select leat_core.notice_restore(true)`)
	b.publishTexts("q", "", "4")
	got := b.receive("q", 2)
	require.Equal(t, []string{"3", "4"}, payloads(got))
	require.True(t, got[0].Redelivered, "the restore may have lost a delivery")
	require.False(t, got[1].Redelivered)
}

// Commands that lose their session cannot know whether they committed.
func TestLostSessionIsUncertain(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("q", spec.Standard, commands.PolicyPatch{Lease: new(time.Hour)})
	b.publishTexts("q", "", "1", "2")
	held := settle("q", b.receive("q", 1)...)
	exec(t, b.pool, `create function public.hang_up() returns trigger language plpgsql as
			'begin perform pg_terminate_backend(pg_backend_pid()), pg_sleep(60); return null; end';
		create trigger hang_up after insert on leat.events for each row execute function public.hang_up()`)
	for name, command := range map[string]func() error{
		"ack":     func() error { _, err := b.Ack(ctx, held); return err },
		"release": func() error { _, err := b.Release(ctx, held); return err },
		"purge":   func() error { _, err := b.Purge(ctx, commands.PurgeRequest{Queue: "q"}); return err },
		"declare": func() error { _, _, err := b.DeclareChannel(ctx, "", commands.ChannelSpec{Name: "new"}); return err },
		"delete":  func() error { return b.DeleteChannel(ctx, "", "q", true) },
	} {
		e := refusal(t, command())
		require.Equal(t, domain.DatabaseUnavailable, e.Code, name)
		require.True(t, e.Uncertain, name)
	}
}
