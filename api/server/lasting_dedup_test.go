package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/archive"
)

// A lasting dedup ID holds while the log has its message, also in a database that is restored from an archive. It keeps nothing
// from retention.
func TestLastingDedupIDsFollowRetentionAndARestore_Long(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`select leat_core.declare_channel(c, 'queue', 'standard', '{}', 'test') from unnest('{jobs,waiting,handled}'::text[]) c`)
	job := s.text(`select leat.publish('jobs', 'job')::text`)
	publish := func(db *tiers, queue, key string) string {
		db.exec(`delete from leat.dedup`) // simulates the end of the dedup window
		return db.text(`select leat.publish('` + queue + `', 'effect', '` + key + `', dedup_id => '` + key + `', caused_by => '{` + job + `}')::text`)
	}
	waiting, handled := publish(s, "waiting", "k"), publish(s, "handled", "k")
	s.exec(`select leat.ack('handled', array(select receipt from leat.poll('handled', 1))); delete from leat.dedup`)
	s.endPartition()
	erased := publish(s, "waiting", "Bob")
	_, err := s.commands.Erase(t.Context(), commands.EraseRequest{RoutingKey: new("Bob")})
	require.NoError(t, err)
	s.add("Ada")
	require.NotZero(t, s.drop())
	require.Equal(t, waiting+" "+erased, s.text(`select string_agg(message_id::text, ' ' order by message_id) from leat.lasting_dedup where message_id > 0`))
	require.NoError(t, s.archive())

	restored, _ := s.restored(archive.RestoreConfig{})
	for _, db := range []*tiers{s, restored} {
		require.Equal(t, waiting, publish(db, "waiting", "k"))
	}
	require.Equal(t, erased, publish(s, "waiting", "Bob"))
	require.NotEqual(t, handled, publish(s, "handled", "k"))
	const pseudonyms = `select string_agg(digest::text, ' ') from leat.lasting_dedup where erased_in is not null`
	require.Equal(t, s.text(pseudonyms), restored.text(pseudonyms))
}
