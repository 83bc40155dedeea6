package system

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/migrations/dbtest"
)

// archived starts a broker and archives its log in two files, each in its own format.
func archived(t *testing.T, formats ...string) (broker *process, dir string, m archive.Manifest) {
	t.Helper()
	_, database := dbtest.NewURL(t)
	broker = serveProcess(t, "--database-url", database)
	dir = filepath.Join(t.TempDir(), "archive")
	broker.Leat("channel", "declare", "orders")
	for n, format := range formats {
		broker.Leat("publish", "orders", `{"order": 471`+string('1'+rune(n))+`}`, "--key", "k")
		require.NotContains(t, broker.Leat("archive", "--to", dir, "--format", format), "already")
	}
	m = clitest.Value[archive.Manifest](broker, "archive", "--to", dir)
	require.Len(t, m.Files, 2)
	require.Contains(t, broker.Leat("archive", "--to", dir), "already")
	return broker, dir, m
}

// An archive returns the same events as the log for the same filters, in any format.
func TestArchive(t *testing.T) {
	t.Parallel()
	for _, formats := range [][]string{{"ndjson", "ndjson"}, {"parquet", "parquet"}, {"ndjson", "parquet"}} {
		t.Run(strings.Join(formats, " and "), func(t *testing.T) {
			t.Parallel()
			broker, dir, m := archived(t, formats...)
			last := m.Files[len(m.Files)-1].To.String()
			require.Equal(t, broker.Leat("log", "--to", last), broker.Leat("log", "--archive", dir))
			for _, filter := range []string{
				"--channel orders", "--kind message.published", "--key k", "--from 2 --to 3", "--actor tester", "--since 1h", "--until 1h", "-n 2",
				"--message 3", "-o table --kind channel.declared",
			} {
				args := strings.Fields("log " + filter)
				if !strings.Contains(filter, "--to") {
					args = append(args, "--to", last)
				}
				require.Equal(t, broker.Leat(args...), broker.Leat(append(args, "--archive", dir)...), filter)
			}
			require.Equal(t, 2, strings.Count(broker.Leat("log", "--kind", "log.archived"), "sha256"))
			require.Contains(t, broker.Leat("verify", "--chain"), "the log matches its seals")

			// A second run continues the archive.
			broker.Leat("archive", "--to", dir)
			broker.Leat("publish", "orders", "1")
			m = clitest.Value[archive.Manifest](broker, "archive", "--to", dir)
			require.EqualValues(t, formats[1], m.Files[len(m.Files)-1].Format)
			require.Contains(t, broker.Exits(exitUsage, "", "archive", "--to", dir, "--format", "csv").Errs, "--format must be ndjson or parquet")
		})
	}
}

// everythingSQL appends an event of each kind, once with all columns and once with none. It also appends an event as
// large as the default request size limit.
const everythingSQL = `-- cmd.everything
with numbered as (
    select kind, ordinality as n
    from unnest(enum_range(null::leat.event_kind)) with ordinality as k (kind, ordinality)
)
insert into leat.events (at, kind, channel_id, delivery, stream_offset, due_at, expires_at, priority, routing_key, content_type,
                         actor, headers, message_ids, message_ranges, origin_ids, data, payload)
select '2026-02-28 23:59:59.999999+00'::timestamptz + n * interval '1 us', n.kind, c.id, n, n - 1,
       '2026-03-01 00:00:00.000001+05:30'::timestamptz, '9999-12-31 23:59:59.999999+00'::timestamptz, 9, 'ключ.' || n, 'text/plain',
       E'\u2028<ä> "&"', '{"x-ä": ["\\u0001"], "n": 1.10}'::jsonb, array[n, n + 1], null::int8multirange, array[9223372036854775807, 1],
       '{"b": null, "a": [9007199254740993]}'::jsonb, decode('00ff0a', 'hex')
from numbered n, (select id from leat.channels where name = 'orders') c
union all
select clock_timestamp(), n.kind, null, null, null, null, null, null, null, null, null, null, null, null, null, null, null
from numbered n
union all
select clock_timestamp(), n.kind, null, null, 0, null, null, 0, '', 'application/json', '', '{}', '{}',
       int8multirange(int8range(1, 2), int8range(5, 9223372036854775807)), null, 'null', ''
from numbered n
union all
select clock_timestamp(), 'message.published', null, null, null, null, null, null, null, null, null, null, null, null, null, null,
       convert_to('"' || repeat('0123456789äöüß', $1) || '"', 'UTF8')`

// G8: an archive contains every kind of event exactly as GET /v1/events returns it.
func TestG8ArchiveOfEveryKind(t *testing.T) {
	t.Parallel()
	pool, database := dbtest.NewURL(t)
	broker := serveProcess(t, "--database-url", database, "--projections=false")
	broker.Leat("channel", "declare", "orders")
	_, err := pool.Exec(t.Context(), everythingSQL, dbtest.Rounds(50_000, 800_000))
	require.NoError(t, err)
	for _, format := range []string{"ndjson", "parquet"} {
		dir := filepath.Join(t.TempDir(), format)
		m := clitest.Value[archive.Manifest](broker, "archive", "--to", dir, "--format", format)
		last := m.Files[len(m.Files)-1].To.String()
		kept := broker.Leat("log", "--archive", dir)
		if kept != broker.Leat("log", "--to", last) { // the texts are too long for an error message
			t.Fatal("the archive is not the log")
		}
		for _, kind := range eventstore.Kinds() {
			require.GreaterOrEqual(t, strings.Count(kept, `"kind":"`+string(kind)+`"`), 3)
		}
	}
}

// An interrupted run leaves a file that is not in the manifest, or that the log does not
// know. The next run continues.
func TestArchiveGoesOn(t *testing.T) {
	t.Parallel()
	broker, dir, m := archived(t, "ndjson", "ndjson")
	last := m.Files[len(m.Files)-1].To.String()
	whole := broker.Leat("log", "--archive", dir)
	kept := m
	kept.Files = kept.Files[:1]
	text, err := json.Marshal(kept)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "manifest.json"), text, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, m.Files[1].Name), []byte("half"), 0o600))
	broker.Leat("archive", "--to", dir)
	require.Equal(t, whole, broker.Leat("log", "--archive", dir, "--to", last))
}

// G8: the error names the file that is incomplete, changed or missing.
func TestArchiveDamaged(t *testing.T) {
	t.Parallel()
	broker, dir, m := archived(t, "ndjson", "ndjson")
	path := filepath.Join(dir, m.Files[0].Name)
	good, err := os.ReadFile(path)
	require.NoError(t, err)
	bad := append([]byte{}, good...)
	bad[len(bad)/2] ^= 1
	for says, data := range map[string][]byte{
		"it was cut": good[:len(good)-3], "is damaged behind position": bad, "was cut, or changed": {},
	} {
		require.NoError(t, os.WriteFile(path, data, 0o600))
		got := broker.Exits(exitFailed, "", "log", "--archive", dir)
		require.Contains(t, got.Errs, says)
		require.Contains(t, got.Errs, m.Files[0].Name)
		require.NotContains(t, got.Out, `"position":1,`)
		require.NotContains(t, got.Out, `"position":2,`)
		require.Contains(t, got.Out, "4712", "the next file is intact")
	}
	require.NoError(t, os.Remove(path))
	require.Contains(t, broker.Exits(exitFailed, "", "log", "--archive", dir).Errs, m.Files[0].Name)
	require.Contains(t, broker.Leat("log", "--archive", dir, "--from", m.Files[1].From.String()), "4712")

	// The log still has the damaged file's events, so archiving again repairs it.
	broker.Leat("archive", "--to", dir)
	require.Contains(t, broker.Leat("log", "--archive", dir), "4711")
	require.Contains(t, command(t.Context(), "", "verify", "--archive", dir).Out, "the archive matches its seals")
}

// An archive cannot continue with the log of another database.
func TestArchiveOfAnotherLog(t *testing.T) {
	t.Parallel()
	_, dir, _ := archived(t, "ndjson", "ndjson")
	other, _, _ := archived(t, "parquet", "parquet")
	require.Contains(t, other.Exits(exitFailed, "", "archive", "--to", dir).Errs, "another log")
}
