package commands_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// In spring the clock skips an hour, and in autumn it shows one twice.
func TestSchedulesOverClockChanges(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		zone, cron, after string
		runs              string // expected runs, each as day of the month, time and UTC offset
	}{
		{"Europe/Berlin", "30 2 * * *", "2026-03-28T12:00:00+01:00", "29T03:30+02 30T02:30+02"},
		{"Europe/Berlin", "30 2 * * *", "2026-10-24T12:00:00+02:00", "25T02:30+02 26T02:30+01"},
		{"Europe/Berlin", "0,30 2 * * *", "2026-10-24T12:00:00+02:00", "25T02:00+02 25T02:30+02 26T02:00+01"},
		{"Europe/Berlin", "0 * * * *", "2026-03-29T00:30:00+01:00", "29T01:00+01 29T03:00+02 29T04:00+02"},
		{"Europe/Berlin", "0 * * * *", "2026-10-25T01:30:00+02:00", "25T02:00+02 25T02:00+01 25T03:00+01"},
		{"Europe/Berlin", "*/30 * * * *", "2026-10-25T02:10:00+02:00", "25T02:30+02 25T02:00+01 25T02:30+01 25T03:00+01"},
		{"Europe/Berlin", "0 2-4 * * *", "2026-03-29T00:30:00+01:00", "29T03:00+02 29T04:00+02 30T02:00+02"},
		{"Europe/Berlin", "15,45 2 * * *", "2026-03-28T12:00:00+01:00", "29T03:15+02 29T03:45+02 30T02:15+02"},
		{"Europe/Berlin", "30 2,3 * * *", "2026-10-24T12:00:00+02:00", "25T02:30+02 25T03:30+01"},
		{"America/New_York", "0 0 * * *", "2026-11-01T00:00:00-04:00", "2T00:00-05 3T00:00-05"},
		{"Australia/Lord_Howe", "45 1 * * *", "2026-04-04T12:00:00+11:00", "5T01:45+11 6T01:45+10"},
		{"America/Sao_Paulo", "30 0 * * *", "2018-11-03T12:00:00-03:00", "4T01:30-02 5T00:30-02"},
		{"", "30 2 * * *", "2026-03-28T12:00:00Z", "29T02:30Z 30T02:30Z"},
		{"", "0 0 L 2 *", "2027-12-01T00:00:00Z", "29T00:00Z"},            // the last day of February
		{"", "0 0 1 * MON", "2026-06-02T00:00:00Z", "8T00:00Z 15T00:00Z"}, // the first day, and each Monday
		{"", "15 * * * * *", "2026-06-02T00:00:00Z", "2T00:00Z 2T00:01Z"}, // seconds come first
	} {
		t.Run(c.zone+" "+c.cron+" "+c.after[:10], func(t *testing.T) {
			t.Parallel()
			after, err := time.Parse(time.RFC3339, c.after)
			require.NoError(t, err)
			want := strings.Fields(c.runs)
			runs, err := commands.NextRuns(c.cron, c.zone, after, len(want)+1)
			require.NoError(t, err)
			var got []string
			for _, run := range runs[1:] {
				got = append(got, run.Format("2T15:04Z07"))
			}
			require.Equal(t, want, got)
		})
	}
}

// However many brokers run, a schedule publishes one message for each time at which it is due. If it was due several
// times meanwhile, the log tells what was skipped.
func TestScheduleAfterADowntime(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	for range 3 {
		serve(t, b.pool, commands.Config{})
	}
	b.declare("reports", spec.Standard, commands.PolicyPatch{})
	due := time.Now().UTC().Add(-30 * time.Minute).Truncate(time.Minute) // so that no regular run falls into the test
	spec := commands.ScheduleSpec{
		Name: "hourly", Cron: fmt.Sprintf("%d * * * *", due.Minute()), Zone: "Europe/Berlin", Channel: "reports", RoutingKey: "k",
		Payload: []byte("{ }"), Headers: []byte(`{"a":1}`), Priority: 3, TTL: time.Hour,
	}
	created, err := b.DeclareSchedule(ctx, "ann/laptop", spec)
	require.NoError(t, err)
	require.True(t, created)
	for range 5 {
		_, err := b.pool.Exec(ctx, `update leat.schedules set next_at = $1`, due.AddDate(0, 0, -70))
		require.NoError(t, err)
		d := b.receive("reports", 1)[0]
		require.Equal(t, "k", d.RoutingKey)
		require.Equal(t, "{ }", string(d.Payload))
		require.Equal(t, 3, d.Priority)
		require.Equal(t, map[string]any{
			"a": 1.0, "leat-schedule": "hourly", "leat-due-at": due.Format(time.RFC3339),
		}, headers(t, d.Headers))
	}
	require.Empty(t, b.poll(commands.PollRequest{Queue: "reports", Wait: 2 * time.Second}), "one message for each downtime")
	require.Equal(t, []string{"ann/schedule:hourly"},
		texts(t, b.pool, `select distinct actor from leat.events where kind = 'message.published' and expires_at is not null`))
	require.Len(t, texts(t, b.pool, `select data ->> 'from' from leat.events where kind = 'schedule.skipped' and channel_id is not null`), 5)

	// The same declaration changes nothing. Other settings replace the old ones.
	declared := func() int {
		return len(texts(t, b.pool, `select 'x' from leat.events where kind = 'schedule.declared'`))
	}
	created, err = b.DeclareSchedule(ctx, "ann/laptop", spec)
	require.NoError(t, err)
	require.False(t, created)
	require.Equal(t, 1, declared())
	spec.Priority = 4
	_, err = b.DeclareSchedule(ctx, "ann/laptop", spec)
	require.NoError(t, err)
	require.Equal(t, 2, declared())

	require.NoError(t, b.DeleteChannel(ctx, "", "reports", true))
	require.Equal(t, domain.ScheduleNotFound, refusal(t, b.DeleteSchedule(ctx, "", "hourly")).Code, "it is gone with its channel")
}

// A schedule that cannot publish now says why, tries again, and does not hold up the others.
func TestScheduleThatHasToWait(t *testing.T) {
	t.Parallel()
	periodic(t)
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	tx, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(ctx) }()
	_, err = tx.Exec(ctx, `select leat.publish('f', 'first'::text, 'held')`)
	require.NoError(t, err)
	for _, key := range []string{"held", "free"} {
		_, err := b.DeclareSchedule(ctx, "", commands.ScheduleSpec{Name: key, Cron: "* * * * * *", Channel: "f", RoutingKey: key, Payload: []byte(key)})
		require.NoError(t, err)
	}
	got := b.receive("f", 1)
	require.Equal(t, []string{"free"}, payloads(got))
	require.Eventually(t, func() bool {
		return len(texts(t, b.pool, `select failure from leat.schedules where failure like 'busy%'`)) == 1
	}, timeout, time.Millisecond)
	require.NoError(t, tx.Commit(ctx))
	require.Eventually(t, func() bool {
		return len(texts(t, b.pool, `select failure from leat.schedules where failure is not null`)) == 0
	}, timeout, time.Millisecond)
	require.Equal(t, "first", payloads(b.poll(commands.PollRequest{Queue: "f", RoutingKeys: []string{"held"}}))[0])
}

func TestBadSchedules(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.declare("f", spec.FIFO, commands.PolicyPatch{})
	for _, c := range []struct {
		field  string
		change func(*commands.ScheduleSpec)
	}{
		{"name", func(s *commands.ScheduleSpec) { s.Name = "a " }},
		{"cron", func(s *commands.ScheduleSpec) { s.Cron = "" }},
		{"cron", func(s *commands.ScheduleSpec) { s.Cron = "61 * * * *" }},
		{"cron", func(s *commands.ScheduleSpec) { s.Cron = "0 0 30 2 *" }},
		{"cron", func(s *commands.ScheduleSpec) { s.Cron = "TZ=UTC 0 0 * * *" }},
		{"cron", func(s *commands.ScheduleSpec) { s.Cron = "@every 1s" }},
		{"zone", func(s *commands.ScheduleSpec) { s.Zone = "Europe/Atlantis" }},
		{"zone", func(s *commands.ScheduleSpec) { s.Zone = "Local" }},
		{"priority", func(s *commands.ScheduleSpec) { s.Priority = 1 }},
		{"ttl", func(s *commands.ScheduleSpec) { s.TTL = -1 }},
		{"headers", func(s *commands.ScheduleSpec) { s.Headers = []byte(`[]`) }},
		{"headers", func(s *commands.ScheduleSpec) { s.Headers = []byte(`{"a":"` + strings.Repeat("x", 32<<10-10) + `"}`) }},
	} {
		spec := commands.ScheduleSpec{Name: "s", Cron: "0 3 * * *", Channel: "f"}
		c.change(&spec)
		_, err := b.DeclareSchedule(ctx, "", spec)
		require.Equal(t, c.field, refusal(t, err).Field, "%v", err)
	}
	_, err := b.DeclareSchedule(ctx, "", commands.ScheduleSpec{Name: "s", Cron: "0 3 * * *", Channel: "none"})
	require.Equal(t, domain.ChannelNotFound, refusal(t, err).Code)
	require.Empty(t, texts(t, b.pool, `select name from leat.schedules`))
}
