package streamlog_test

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/streamlog"
	"leat/migrations/dbtest"
	"leat/projections"
)

// The contents of stream pages are tested in the packages that use them: TestReader_Long in replication, and
// TestStreamMessages in queries.
func TestMain(m *testing.M) {
	// Importing the higher packages for their SQL would compile them a second time, against this package and its test hooks.
	os.Exit(dbtest.Main(m, eventstore.SQL, projections.SQL, os.DirFS("../../commands"), os.DirFS("../../replication")))
}

func TestStatements(t *testing.T) {
	t.Parallel()
	dbtest.PrepareAll(t, streamlog.ActivePageSQL, streamlog.CachedPlanSQL, streamlog.ContentSQL, streamlog.DenseSQL, streamlog.LocateSQL, streamlog.PageSQL)
}

type stream struct {
	t       *testing.T
	pool    *pgxpool.Pool
	channel domain.ChannelID
}

// partitioned returns a stream that shares many partitions of the log with another one.
func partitioned(t *testing.T) *stream {
	t.Helper()
	s := &stream{t: t, pool: dbtest.New(t)}
	do := func(sql string) {
		_, err := s.pool.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
	dbtest.Partitions(t, s.pool, 400)
	do(`select leat_core.declare_channel(name, 'stream', 'stream', '{}', 'test') from unnest('{s,other}'::text[]) name`)
	for range 40 {
		do(`select leat_core.make_partitions(400)`)
		do(`select leat.publish_batch('s', array_fill('1'::text, '{100}')); select leat.publish_batch('other', array_fill('1'::text, '{80}'))`)
	}
	do(`vacuum analyze leat.events`)
	require.NoError(t, s.pool.QueryRow(t.Context(), `select id from leat.channels where name = 's'`).Scan(&s.channel))
	return s
}

// A page opens only the partitions in its search range, and finds its rows by their
// offsets. locate uses the same index in each partition.
func TestReaderPlans(t *testing.T) {
	t.Parallel()
	s := partitioned(t)
	var (
		position int64
		dense    int
	)
	require.NoError(t, s.pool.QueryRow(s.t.Context(), `select position from leat.events where channel_id = $1 and stream_offset = 2000`, s.channel).Scan(&position))
	pages := s.scans(streamlog.PageSQL, fmt.Sprintf("%d, 2000, 2020, 4000000, %d, %d", s.channel, position-100, position+600))
	for _, node := range pages {
		require.Contains(t, node.Index, "channel_id_stream_offset", "%+v", node)
	}
	require.LessOrEqual(t, len(pages), 4)
	for _, node := range s.scans(streamlog.ActivePageSQL, fmt.Sprintf("%d, 2000, 2020, 4000000", s.channel), streamlog.CachedPlanSQL) {
		require.Contains(t, node.Index, "channel_id_stream_offset", "%+v", node)
	}
	for _, node := range s.scans(streamlog.DenseSQL, fmt.Sprintf("array[%d, %d], array[null, null], 1000, %[1]d, %[2]d", position, position+2)) {
		require.Contains(t, node.Index, "_pkey", "%+v", node)
		dense++
	}
	require.LessOrEqual(t, dense, 2, "partitions")
	for _, node := range s.scans(streamlog.LocateSQL, fmt.Sprintf("%d, 2000", s.channel)) {
		require.Contains(t, node.Index, "channel_id_stream_offset", "%+v", node)
	}
}

// planNode is a step in the output of EXPLAIN.
type planNode struct {
	Index    string     `json:"Index Name"`
	Relation string     `json:"Relation Name"`
	Plans    []planNode `json:"Plans"`
}

// scans returns the steps of a plan that read partitions with rows.
func (s *stream) scans(sql, args string, settings ...string) (found []planNode) {
	s.t.Helper()
	var text []byte
	require.NoError(s.t, pgx.BeginFunc(s.t.Context(), s.pool, func(tx pgx.Tx) error {
		setup := []string{"set local plan_cache_mode = force_custom_plan", "set local random_page_cost = 1.1", "prepare planned as " + sql}
		for _, sql := range append(setup, settings...) {
			if _, err := tx.Exec(s.t.Context(), sql); err != nil {
				return err
			}
		}
		if err := tx.QueryRow(s.t.Context(), "explain (format json) execute planned("+args+")").Scan(&text); err != nil {
			return err
		}
		_, err := tx.Exec(s.t.Context(), "deallocate planned")
		return err
	}))
	var plans []struct{ Plan planNode }
	require.NoError(s.t, json.Unmarshal(text, &plans))
	queue := []planNode{plans[0].Plan}
	for len(queue) > 0 {
		node := queue[0]
		queue = append(queue[1:], node.Plans...)
		if strings.HasPrefix(node.Relation, "events_") && node.full(s) {
			found = append(found, node)
		}
	}
	require.NotEmpty(s.t, found)
	return found
}

// full reports whether a partition has rows. It does not matter how a plan reads an empty
// partition.
func (n planNode) full(s *stream) (full bool) {
	require.NoError(s.t, s.pool.QueryRow(s.t.Context(), `select exists (select from leat.`+n.Relation+`)`).Scan(&full))
	return full
}
