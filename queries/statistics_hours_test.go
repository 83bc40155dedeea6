package queries_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore"
	"leat/projections/async"
	"leat/queries"
)

const oneDay = 24 * time.Hour

// ledger is a log whose events are spread over past days, with running projections.
type ledger struct {
	bench
	start       time.Time // midnight of the first day
	projections *async.Service
}

// newLedger fills three days in a partition that has ended, and a fourth in the next one.
func newLedger(t *testing.T) *ledger {
	t.Helper()
	l := &ledger{bench: withSmallPartitions(t), start: time.Now().UTC().Truncate(oneDay).Add(-10 * oneDay)}
	l.declare("reused", commands.ChannelSpec{})
	l.declare("idle", commands.ChannelSpec{})
	l.publish("q", numbered(5)...)
	l.publish("reused", numbered(3)...)
	l.publish("idle", numbered(2)...)
	l.ack("q", l.poll("q", 1))
	l.backdate(10*time.Hour + 20*time.Minute)
	l.publish("q", numbered(1)...)
	l.backdate(10*time.Hour + 50*time.Minute)
	l.nack("q", l.poll("q", 1), "deadLetter", "no")
	l.backdate(oneDay + 10*time.Hour + 40*time.Minute)
	require.NoError(t, l.broker.DeleteChannel(t.Context(), "test", "reused", true))
	l.declare("reused", commands.ChannelSpec{})
	l.publish("reused", numbered(1)...)
	l.backdate(2*oneDay + 12*time.Hour + 10*time.Minute)
	l.publish("q", numbered(2)...)
	l.ack("q", l.poll("q", 1))
	l.backdate(3*oneDay + 8*time.Hour + 5*time.Minute) // dropped, but in the hour in which the log will begin
	l.endPartition()
	l.publish("q", numbered(1)...)
	l.backdate(3*oneDay + 8*time.Hour + 5*time.Minute)
	l.ack("q", l.poll("q", 2)) // a rebuild will not know these messages
	l.backdate(4*oneDay + 9*time.Hour)
	return l
}

// backdate moves what has just happened to a time after the start.
func (l *ledger) backdate(offset time.Duration) {
	l.t.Helper()
	at := l.start.Add(offset)
	l.exec(`alter table leat.events disable trigger append_only`)
	l.exec(`update leat.events set at = $1 where at > now() - interval '1 day'`, at)
	l.exec(`alter table leat.events enable trigger append_only`)
	l.exec(`update leat.channels set declared_at = $1 where declared_at > now() - interval '1 day'`, at)
	l.exec(`update leat.channels set deleted_at = $1 where deleted_at > now() - interval '1 day'`, at)
}

func (l *ledger) endPartition() {
	l.t.Helper()
	l.exec(`select setval('leat.position_seq', min(high)), leat.make_partitions() from leat.partitions where high > leat_core.settled_position()`)
}

func (l *ledger) runProjections() {
	l.t.Helper()
	l.projections = async.New(async.Config{
		Pool: l.pool, Logger: slog.New(slog.NewTextHandler(l.t.Output(), nil)), Projections: []async.Projection{async.Statistics{}}, Look: 10 * time.Millisecond,
	})
	ctx, cancel := context.WithCancel(l.t.Context())
	ended := make(chan error, 1)
	go func() { ended <- l.projections.Run(ctx) }()
	l.t.Cleanup(func() {
		cancel()
		assert.NoError(l.t, <-ended)
	})
	l.catchUp()
}

// catchUp waits until only one generation is left, which has counted the whole log.
func (l *ledger) catchUp() {
	l.t.Helper()
	require.Eventually(l.t, func() (done bool) {
		return l.pool.QueryRow(l.t.Context(), `select count(*) = 1 and min(position) >= (select max(position) from leat.events) from leat.projections`).Scan(&done) == nil && done
	}, timeout, 10*time.Millisecond)
}

func (l *ledger) retain(statsAge time.Duration) {
	l.t.Helper()
	l.catchUp()
	_, err := (&eventstore.Retention{Store: eventstore.New(l.pool), Age: time.Nanosecond, StatsAge: statsAge}).Drop(l.t.Context())
	require.NoError(l.t, err)
}

// ask returns the rows of a period without their latencies, and the notes.
func (l *ledger) ask(channel string, total bool, from, to, step time.Duration) (rows []string, notes string) {
	l.t.Helper()
	list, f, err := l.Statistics(l.t.Context(), queries.StatisticsFilter{Channel: channel, Total: total, From: l.start.Add(from), To: l.start.Add(to), Step: step})
	require.NoError(l.t, err)
	for _, s := range list {
		rows = append(rows, fmt.Sprintf("%s %v %v %d/%d", s.Channel, s.From.Sub(l.start), s.Counts, s.Waiting, s.Dead))
	}
	omitted, err := l.StatisticsOmissions(l.t.Context(), f)
	require.NoError(l.t, err)
	for _, o := range omitted {
		notes += o.Detail + "\n"
	}
	return rows, notes
}

// everyPeriod returns the daily counts of periods before, across and after the retention, for each channel and in total, and the hourly ones of all days.
func (l *ledger) everyPeriod() map[string]string {
	l.t.Helper()
	answers := map[string]string{}
	for _, total := range []bool{false, true} {
		for _, days := range [][2]int{{0, 1}, {1, 2}, {2, 4}, {1, 5}, {4, 5}} {
			from, to := time.Duration(days[0])*oneDay, time.Duration(days[1])*oneDay
			rows, _ := l.ask("", total, from, to, oneDay)
			answers[fmt.Sprint(total, from, to)] = strings.Join(rows, "\n")
		}
		rows, _ := l.ask("reused", total, 0, 5*oneDay, time.Hour)
		answers[fmt.Sprint(total, "hourly")] = strings.Join(rows, "\n")
	}
	return answers
}

// Counts and depths are the same after retention, after a rebuild, and after the next retention.
func TestStatisticsOutlastRetention(t *testing.T) {
	t.Parallel()
	l := newLedger(t)
	l.runProjections()
	want := l.everyPeriod()
	rows, notes := l.ask("reused", false, 0, 5*oneDay, oneDay)
	require.Equal(t, []string{"reused 0s {3 0 0 0 0 0 0 0 0 0 0 0 0 0 0} 3/0", "reused 48h0m0s {1 0 0 0 0 0 0 0 0 0 3 0 0 0 0} 1/0"}, rows)
	require.Empty(t, notes)

	l.retain(0)
	require.EqualValues(t, 5, number(t, l.pool, `select count(*) from leat.channel_hours`))
	require.Equal(t, want, l.everyPeriod(), "after retention")
	_, notes = l.ask("q", false, 0, 5*oneDay, oneDay)
	require.Regexp(t, `^Before \S+T08:00:00Z, retention has kept only hourly counts.*\n$`, notes)
	_, notes = l.ask("q", false, 3*oneDay+8*time.Hour, 5*oneDay, time.Hour/2)
	require.Empty(t, notes)

	_, err := l.projections.Rebuild(t.Context(), "statistics", "test", true)
	require.NoError(t, err)
	l.catchUp()
	require.Equal(t, want, l.everyPeriod(), "after a rebuild")

	l.endPartition()
	l.exec(`select leat_core.append('access.denied', null, 'test')`)
	l.retain(0)
	require.Zero(t, number(t, l.pool, `select count(*) from leat.channel_minutes`))
	require.Equal(t, want, l.everyPeriod(), "after the next retention")

	for _, period := range [][3]time.Duration{
		{10*time.Hour + 55*time.Minute, 11 * time.Hour, 0},
		{10 * time.Hour, 10*time.Hour + time.Minute, 0},
		{10 * time.Hour, 11 * time.Hour, time.Minute},
	} {
		rows, notes = l.ask("q", false, period[0], period[1], period[2])
		require.Equal(t, []string{fmt.Sprintf("q %v {6 0 1 1 0 0 0 0 0 0 0 0 0 0 0} 5/0", period[0])}, rows)
		require.Contains(t, notes, "splits an hour")
	}

	l.retain(time.Since(l.start.Add(oneDay)))
	rows, notes = l.ask("q", true, 0, oneDay, 0)
	require.Contains(t, rows[0], "{0 0 0 0 0 0 0 0 0 0 0 0 0 0 0}")
	require.Regexp(t, `^Retention has dropped the statistics before \S+T00:00:00Z, or a gap in the log has left them incomplete.\n$`, notes)
	rows, _ = l.ask("", true, oneDay, 5*oneDay, oneDay)
	require.Equal(t, want[fmt.Sprint(true, oneDay, 5*oneDay)], strings.Join(rows, "\n"), "later depths do not need the expired hours")
}

// A temporary queue gets no hours, and its messages count only from its first minute that is left.
func TestTemporaryQueuesHaveNoHours(t *testing.T) {
	t.Parallel()
	l := &ledger{bench: withSmallPartitions(t), start: time.Now().UTC().Truncate(oneDay).Add(-10 * oneDay)}
	l.declare("replies", commands.ChannelSpec{Policy: commands.PolicyPatch{DeleteAfter: new(time.Hour)}})
	l.declare("exclusive", commands.ChannelSpec{})
	l.exec(`update leat.channels set amqp = '{"exclusive": true}' where name = 'exclusive'`)
	l.publish("replies", numbered(3)...)
	l.publish("exclusive", numbered(1)...)
	l.ack("exclusive", l.poll("exclusive", 1))
	l.backdate(oneDay)
	l.endPartition()
	l.ack("replies", l.poll("replies", 1))
	l.backdate(2 * oneDay)
	l.runProjections()
	l.retain(0)
	require.Zero(t, number(t, l.pool, `select count(*) from leat.channel_hours`))
	rows, notes := l.ask("", true, 0, 3*oneDay, oneDay)
	const nothing = "{0 0 0 0 0 0 0 0 0 0 0 0 0 0 0}"
	require.Equal(t, []string{" 0s " + nothing + " 0/0", " 24h0m0s " + nothing + " 0/0", " 48h0m0s {0 0 1 1 0 0 0 0 0 0 0 0 0 0 0} 2/0"}, rows)
	require.Contains(t, notes, "without temporary queues")
}

// Earlier releases have deleted the statistics of dropped events. The note about that outlasts later drops.
func TestStatisticsLostBeforeTheUpgrade(t *testing.T) {
	t.Parallel()
	l := newLedger(t)
	l.runProjections()
	l.retain(0)
	l.exec(`delete from leat.channel_hours; delete from leat.statistics_bounds`)
	const lost = `^Retention has dropped the statistics before \S+T08:05:00Z`
	_, notes := l.ask("q", false, 0, 5*oneDay, oneDay)
	require.Regexp(t, lost, notes)
	l.endPartition()
	l.exec(`select leat_core.append('access.denied', null, 'test')`)
	l.retain(0)
	_, notes = l.ask("q", false, 0, 5*oneDay, oneDay)
	require.Regexp(t, lost, notes)
}

// A query for an old day reads about as much in a year of hours and a week of minutes as in a month and a day, and
// nothing of the queues that came and went after that day.
func TestStatisticsOfAnOldPeriod_Cost(t *testing.T) {
	b := setup(t)
	b.declare("q", commands.ChannelSpec{})
	until := time.Now().UTC().Truncate(oneDay).Add(-8 * oneDay)
	b.exec(`insert into leat.projections (name, generation, version, state) values ('statistics', 1, 1, 'live')`)
	b.exec(`insert into leat.statistics_bounds (hourly_until) values ($1)`, until)
	blocks := func(hours, minutes int) int {
		b.exec(`insert into leat.channel_hours
			select $1::timestamptz - n * interval '1 hour', 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, c.id
			from generate_series(1, $2) n, leat.channels c on conflict do nothing`, until, hours)
		b.exec(`insert into leat.channel_minutes
			select $1::timestamptz + n * interval '1 minute', 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, c.id
			from generate_series(1, $2) n, leat.channels c on conflict do nothing`, until, minutes)
		b.exec(`analyze leat.channel_hours, leat.channel_minutes`)
		args := []any{[]int32(nil), until.Add(-20 * oneDay), until.Add(-19 * oneDay), oneDay, ""}
		b.buffers(queries.Statements["queries.totalStatistics"], args...) // loads the catalog's caches
		return b.buffers(queries.Statements["queries.totalStatistics"], args...)
	}
	small := blocks(30*24, 24*60)
	large := blocks(400*24, 7*24*60)
	require.LessOrEqual(t, large, small+10)

	const passing = 30
	for range passing {
		b.declare("passing", commands.ChannelSpec{})
		require.NoError(t, b.broker.DeleteChannel(t.Context(), "test", "passing", true))
	}
	require.Less(t, blocks(0, 0), large+passing)
}
