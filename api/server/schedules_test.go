package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/archive"
)

func TestSkipsAndPausesOutliveRetentionAndARestore_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`select leat_core.declare_channel('jobs', 'queue', 'fifo', '{}', 'test')`)
	for name, reason := range map[string]string{"skipping": "", "paused": "audit"} {
		_, err := s.commands.DeclareSchedule(t.Context(), "test", commands.ScheduleSpec{
			Name: name, Cron: "0 0 29 2 *", Channel: "jobs", Overlap: "skip", Paused: &reason,
		})
		require.NoError(t, err)
	}
	s.exec(`select leat.publish('jobs', 'neighbour', 'k');
		select leat_core.advance_schedule('skipping', '2096-02-29Z', now(), leat.publish('jobs', 'run', 'k'));
		select leat_core.skip_schedule('skipping', '2096-02-29T00:00:00Z', '2104-02-29T00:00:00Z')`)
	const rows = `select string_agg(s::text, ' ' order by name) from leat.schedules s`
	before := s.text(rows)
	s.endPartition()
	s.add("Ada")
	require.NotZero(t, s.drop())
	require.NoError(t, s.archive())
	restored, _ := s.restored(archive.RestoreConfig{})
	for _, db := range []*tiers{s, restored} {
		require.Equal(t, before, db.text(rows))
		require.Equal(t, "skipping", db.text(`select string_agg(name, ' ') from leat.schedules s where leat_core.has_unfinished_message(s)`))
		require.Equal(t, "0", db.text(`select count(*)::text from leat_core.verify_catalog()`))
	}
}
