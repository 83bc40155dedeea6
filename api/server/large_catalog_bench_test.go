package server

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/pgsession"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/projections"
)

// growCatalogSQL appends events that declare 10,000 channels, and that declare and delete 100,000 queues. Each copies
// the definition of one of the channels with ids 1 to 4, and is linked from the exchange with id 1.
const growCatalogSQL = `
insert into leat.events (kind, channel_id, actor, data)
select x.kind::leat.event_kind, x.channel, 'test', x.data
from generate_series(101, 110100) id
join leat.events e on e.kind = 'channel.declared' and e.channel_id = case when id > 10100 then 3 else least(id % 10 + 1, 4) end
cross join jsonb_build_object('version', 1, 'id', id, 'source_id', 1, 'target_id', id, 'source', 'exchange', 'target', 'c' || id,
    'match', 'topic', 'pattern', 'k.' || id, 'enabled', true, 'declared_at', now()) link
cross join lateral (values
    (1, 'channel.declared', id, e.data || jsonb_build_object('id', id, 'name', 'c' || id)),
    (2, 'link.declared', 1, link),
    (3, 'link.deleted', 1, link),
    (4, 'channel.deleted', id, '{"version": 1, "messages": 0}')) x (step, kind, channel, data)
where x.step <= 2 or id > 10100
order by id, x.step`

func linkFromExchange(target string) commands.Change {
	return commands.DeclareLink{Spec: spec.LinkSpec{
		Source: "exchange", Target: target, Match: spec.Match{Type: spec.MatchTopic, Pattern: &target},
	}}
}

func catalogBroker(b *testing.B, large bool) (*commands.Broker, *pgxpool.Pool) {
	b.Helper()
	pool, err := pgsession.Open(b.Context(), dbtest.URL(dbtest.New(b)))
	require.NoError(b, err)
	b.Cleanup(pool.Close)
	logger := slog.New(slog.DiscardHandler)
	broker := commands.New(commands.Config{Pool: pool, Logger: logger})
	stopped := make(chan error, 1)
	go func() { stopped <- broker.Run(b.Context()) }()
	b.Cleanup(func() { require.NoError(b, <-stopped) })
	_, err = broker.Change(b.Context(), "test",
		commands.DeclareChannel{Spec: commands.ChannelSpec{Name: "exchange", Kind: spec.Exchange, Type: spec.Topic}},
		commands.DeclareChannel{Spec: commands.ChannelSpec{Name: "stream", Kind: spec.Stream}},
		commands.DeclareChannel{Spec: commands.ChannelSpec{Name: "temporary", Policy: commands.PolicyPatch{DeleteAfter: new(time.Hour)}}},
		commands.DeclareChannel{Spec: commands.ChannelSpec{Name: "queue"}}, linkFromExchange("queue"))
	require.NoError(b, err)
	if large {
		_, err = pool.Exec(b.Context(), growCatalogSQL)
		require.NoError(b, err)
		_, err = projections.New(pool, logger).Rebuild(b.Context(), 0)
		require.NoError(b, err)
	}
	_, err = pool.Exec(b.Context(), "vacuum analyze")
	require.NoError(b, err)
	return broker, pool
}

// BenchmarkLargeCatalog times commands and doctor in two databases: one with 10,000 channels and 100,000 deleted
// queues, and one with an empty catalog.
func BenchmarkLargeCatalog(b *testing.B) {
	var (
		brokers [2]*commands.Broker
		pools   [2]*pgxpool.Pool
	)
	for i := range brokers {
		brokers[i], pools[i] = catalogBroker(b, i == 1)
	}
	change := func(on int, c commands.Change) {
		_, err := brokers[on].Change(b.Context(), "test", c)
		require.NoError(b, err)
	}
	publish := func(on int, channel, key string) {
		_, err := brokers[on].Publish(b.Context(), commands.PublishRequest{
			Channel: channel, Messages: []commands.Message{{RoutingKey: key, Payload: []byte("1")}},
		})
		require.NoError(b, err)
	}
	declared := 0
	for _, work := range []struct {
		name string
		do   func(on int)
	}{
		{"doctor", func(on int) { require.Greater(b, len(Examine(b.Context(), pools[on]).Checks), 10) }},
		{"publish", func(on int) { publish(on, "queue", "") }},
		{"route", func(on int) { publish(on, "exchange", "queue") }},
		{"declare", func(on int) {
			declared++
			change(on, commands.DeclareChannel{Spec: commands.ChannelSpec{Name: fmt.Sprint("new", declared)}})
		}},
		{"reply", func(on int) {
			change(on, commands.DeclareChannel{Spec: commands.ChannelSpec{Name: "reply"}})
			change(on, linkFromExchange("reply"))
			publish(on, "exchange", "reply")
			change(on, commands.DeleteChannel{Name: "reply", Force: true})
		}},
	} {
		b.Run(work.name, func(b *testing.B) {
			var took [2]time.Duration
			for b.Loop() {
				for on := range took {
					began := time.Now()
					work.do(on)
					took[on] += time.Since(began)
				}
			}
			b.ReportMetric(took[1].Seconds()/took[0].Seconds(), "large/empty")
			b.ReportMetric(1000*took[1].Seconds()/float64(b.N), "large-ms")
		})
	}
}
