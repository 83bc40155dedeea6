package queries_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/queries"
)

// Queue depths are reported as of the end of each interval, whatever happened later. Totals have a row for every
// interval, even one without events.
func TestDepths(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("a", commands.ChannelSpec{})
	b.declare("b", commands.ChannelSpec{})
	_, err := b.pool.Exec(t.Context(), `
		with live as (
			insert into leat.projections (name, generation, version, state) values ('statistics', 7, 1, 'live')
		), minutes as (
			insert into leat.channel_minutes
			select ('2026-01-01 12:00Z'::timestamptz + m.minute * interval '1 minute'), m.published, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, m.waiting, m.dead, 7, c.id
			from (values ('a', 0, 5, 5, 0), ('a', 1, 0, -2, 1), ('a', 3, 0, -1, 0), ('b', 1, 4, 4, 0), ('b', 5, 10, 10, 0)) m (channel, minute, published, waiting, dead)
			join leat.channels c on c.name = m.channel
			returning channel_id, waiting, dead
		)
		insert into leat.queue_depths
		select sum(m.waiting), sum(m.dead), 7, m.channel_id from minutes m group by m.channel_id`)
	require.NoError(t, err)
	from := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	series := func(channel string, total bool, step time.Duration) (rows []string) {
		list, _, err := b.Statistics(t.Context(), queries.StatisticsFilter{
			Channel: channel, From: from, To: from.Add(5 * time.Minute), Step: step, Total: total,
		})
		require.NoError(t, err)
		for _, s := range list {
			rows = append(rows, fmt.Sprintf("%s %s-%s +%d %d/%d", s.Channel, s.From.Format("04"), s.To.Format("04"), s.Published, s.Waiting, s.Dead))
		}
		return rows
	}
	require.Equal(t, []string{"a 00-02 +5 3/1", "a 02-04 +0 2/1", "b 00-02 +4 4/0"}, series("", false, 2*time.Minute))
	require.Equal(t, []string{" 00-02 +9 7/1", " 02-04 +0 6/1", " 04-05 +0 6/1"}, series("", true, 2*time.Minute))
	require.Equal(t, []string{"b 00-05 +4 4/0"}, series("b", true, 0))
}

// Statistics cover the last hour by the clock of the database, not by the clock of the
// broker.
func TestStatisticsByTheDatabasesClock(t *testing.T) {
	t.Parallel()
	config := setup(t).pool.Config()
	synctest.Test(t, func(t *testing.T) {
		pool, err := pgxpool.NewWithConfig(t.Context(), config)
		require.NoError(t, err)
		defer pool.Close()
		var now time.Time
		require.NoError(t, pool.QueryRow(t.Context(), `select clock_timestamp()`).Scan(&now))
		_, f, err := queries.New(pool).Statistics(t.Context(), queries.StatisticsFilter{})
		require.NoError(t, err)
		require.WithinDuration(t, now, f.To, 5*time.Minute)
		require.WithinDuration(t, now.Add(-time.Hour), f.From, 5*time.Minute)
	})
}
