package archive_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/parquet-go/parquet-go"
	"github.com/stretchr/testify/require"

	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// The Parquet schema that doc.go documents.
const tableColumns = `message columns {
	required int64 position (INT(64,true));
	required int64 at (TIMESTAMP(isAdjustedToUTC=true,unit=MICROS));
	required binary kind (STRING);
	optional binary channel (STRING);
	optional binary actor (STRING);
	optional group messageIds (LIST) {
		repeated group list {
			required int64 element (INT(64,true));
		}
	}
	optional group messageRanges (LIST) {
		repeated group list {
			required group element {
				required int64 first (INT(64,true));
				required int64 last (INT(64,true));
			}
		}
	}
	optional group originMessageIds (LIST) {
		repeated group list {
			required int64 element (INT(64,true));
		}
	}
	optional int64 delivery (INT(64,true));
	optional int64 offset (INT(64,true));
	optional int64 dueAt (TIMESTAMP(isAdjustedToUTC=true,unit=MICROS));
	optional int64 expiresAt (TIMESTAMP(isAdjustedToUTC=true,unit=MICROS));
	optional binary routingKey (STRING);
	optional int32 priority (INT(32,true));
	optional binary payload;
	optional binary contentType (STRING);
	optional binary headers (JSON);
	optional binary data (JSON);
}`

// A Parquet file has the documented columns, in row groups of limited size. It has min/max statistics for skipping row
// groups, except where they would be long or wrong.
func TestParquetTable(t *testing.T) {
	t.Parallel()
	events := make([]wire.Event, 1_100)
	for i := range events {
		events[i] = message(fmt.Append(nil, i), wire.ContentJSON, "{}")
	}
	table, done := openTable(t, logOf(events...))
	defer done()
	require.Equal(t, tableColumns, table.Schema().String())
	groups := table.Metadata().RowGroups
	require.Len(t, groups, 2)
	last := int64(0)
	for _, group := range groups {
		require.LessOrEqual(t, group.NumRows, int64(1_064))
		require.Len(t, group.SortingColumns, 1)
		for i := range group.Columns {
			c := &group.Columns[i]
			require.Equal(t, "ZSTD", c.MetaData.Codec.String())
			switch path := table.Schema().Columns()[i]; path[0] {
			case "position":
				require.Equal(t, last+1, parquet.Int64.Value(c.MetaData.Statistics.MinValue).Int64())
				last += group.NumRows
				require.Equal(t, last, parquet.Int64.Value(c.MetaData.Statistics.MaxValue).Int64())
			case "payload", "headers", "data":
				require.Empty(t, c.MetaData.Statistics.MaxValue, path)
				if path[0] != "data" { // which is null in these events
					require.Zero(t, c.ColumnIndexOffset, "with empty bounds for %s, readers would skip pages that match", path)
				}
			}
		}
	}
}

// The Parquet library's standard reader can decode an archive file into Go structs.
func TestParquetByColumns(t *testing.T) {
	t.Parallel()
	e := message([]byte(`{"order":4711}`), wire.ContentJSON, `{"a":1}`)
	e.At, e.RoutingKey = time.UnixMicro(1_800_000_000_000_001).UTC(), new("k")
	table, done := openTable(t, logOf(e, wire.Event{
		Kind: "message.acked", At: e.At, Messages: []domain.MessageID{1, 7},
		Ranges: [][2]domain.MessageID{{1, 2}},
	}))
	defer done()
	type row struct {
		Position   int64     `parquet:"position"`
		At         time.Time `parquet:"at,timestamp(microsecond)"`
		Kind       string    `parquet:"kind"`
		Messages   []int64   `parquet:"messageIds,optional,list"`
		RoutingKey *string   `parquet:"routingKey"`
		Payload    []byte    `parquet:"payload,optional"`
	}
	from := parquet.NewGenericReader[row](table)
	rows := make([]row, 2)
	n, err := from.Read(rows)
	if err != nil {
		require.ErrorIs(t, err, io.EOF)
	}
	require.NoError(t, from.Close())
	require.Equal(t, 2, n)
	for i := range rows {
		rows[i].At = rows[i].At.UTC()
	}
	require.Equal(t, []row{
		{Position: 1, At: e.At, Kind: "message.published", RoutingKey: new("k"), Payload: []byte(`{"order":4711}`)},
		{Position: 2, At: e.At, Kind: "message.acked", Messages: []int64{1, 7}},
	}, rows)
}

func openTable(t *testing.T, l log) (table *parquet.File, done func()) {
	t.Helper()
	dir := t.TempDir()
	m, err := write(t, l, dir, archive.Parquet)
	require.NoError(t, err)
	file, err := os.Open(filepath.Join(dir, m.Files[0].Name))
	require.NoError(t, err)
	table, err = parquet.OpenFile(file, m.Files[0].Size)
	require.NoError(t, err)
	return table, func() { require.NoError(t, file.Close()) }
}

// meanwhile is a log that runs a callback while it is being copied.
type meanwhile struct {
	log
	do func()
}

func (l meanwhile) Copy(ctx context.Context, w io.Writer, from, to domain.Position, kept bool) error {
	l.do()
	return l.log.Copy(ctx, w, from, to, kept)
}

// Two runs cannot write to one archive at once. The next run removes the leftovers of a killed run, and nothing else.
func TestArchiveHasOneWriter(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	put := func(names ...string) {
		for _, name := range names {
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
		}
	}
	const unnamed = "events-0000000000000000001-0000000000000000007.parquet"
	const foreign = "events-0000000000000000002-0000000000000000007.parquet"
	l := logOf(edges()...)
	behind := fmt.Sprintf("events-%019d-%019d.parquet", len(l)+1, len(l)+7)
	put(unnamed)
	_, err := write(t, l, dir, archive.NDJSON)
	require.ErrorContains(t, err, unnamed+", but no manifest.json")
	require.NoError(t, os.Remove(filepath.Join(dir, unnamed)))

	put("events-1-2.parquet.123.tmp", "manifest.json.7.tmp", "mine.tmp", "events.txt")
	_, _, err = archive.Write(t.Context(), meanwhile{l, func() {
		put(unnamed, behind, foreign)
		_, err := write(t, l, dir, archive.NDJSON)
		require.ErrorContains(t, err, "is being written by another leat archive")
	}}, dir, archive.NDJSON, func(_, _ domain.Position) {})
	require.NoError(t, err)
	_, err = write(t, l, dir, archive.NDJSON)
	require.NoError(t, err)
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	// The foreign file stays: its range starts in the middle of another file, so it cannot be an archiver's leftover.
	written := fmt.Sprintf("events-%019d-%019d.ndjson.zst", 1, len(l))
	require.Equal(t, []string{written, written + ".filter", written + ".index", foreign, "events.txt", "manifest.json", "mine.tmp"}, names)
	got, err := read(t, dir)
	require.NoError(t, err)
	equalLogs(t, l, got)
}
