package repocheck

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// outboxPackage has the SQL for an application's own database, where the schema leat is not the broker's.
const outboxPackage = "cmd/leat/internal/outbox"

// queueTables hold the state of queues. Only SQL in projections changes them.
var queueTables = []string{"queue_runs", "lanes", "circuits", "unplaced", "views_alive", "checkpoints", "checkpoint_runs", "snapshots", "snapshot_chunks", "queue_sizes", "queue_floors"}

// sqlExceptions are the permitted violations of the layering rules, as "file identifier".
var sqlExceptions = []string{
	// Retention must ask higher layers whether they still need the old part of the log.
	"eventstore/compact.go plan_compaction",
	"eventstore/retention.go checkpoint",
	"eventstore/retention.go log_base",
	"eventstore/retention.go log_is_held",
	"eventstore/retention.go log_pins",
	"eventstore/retention.go prune_causes",
	"eventstore/retention.go prune_lasting",
	"eventstore/retention.go prune_history",
	"eventstore/retention.go snapshot_catalog",
	"eventstore/retention.go take_snapshot",
	"eventstore/archive/internal/restore/restore.go finish_erasures",
	"queries/relays.go relay_rows",
	// A restore without a damaged file makes the catalog, the queues and the keys of streams consistent with the events that are left.
	"eventstore/archive/internal/restore/gaps.go catalog_known",
	"eventstore/archive/internal/restore/gaps.go catalog_tables",
	"eventstore/archive/internal/restore/gaps.go mark_all_lost_versions",
	"eventstore/archive/internal/restore/gaps.go purge_erased",
	"eventstore/archive/internal/restore/gaps.go snapshot_rows",
	// A client's transaction commits a replication point's offset atomically with its publishes and acks.
	"commands/points.sql commit_points",
	"commands/points.sql declare_point",
	// Applying a configuration file creates and deletes replication points in the same transaction as its other
	// changes.
	"commands/internal/points/points.go declare_point",
	"commands/internal/points/points.go delete_point",
	// SQL readers and retention advance a replication point past messages that its filter excludes.
	"projections/streams/points.sql commit_points",
}

var (
	createdFunction = regexp.MustCompile(`create function leat(?:_core)?\.(\w+)`)
	calledFunction  = regexp.MustCompile(`\bleat(?:_core)?\.(\w+)\(`)
	changedTable    = regexp.MustCompile(`\b(?:insert into|update|delete from|truncate|alter table) leat\.(\w+)`)
	// changedCatalog matches writes to the catalog tables. It ignores updates of schedules, relays, mirrors and tokens,
	// whose status columns background workers may change.
	changedCatalog = regexp.MustCompile(`\b(?:insert into|update|delete from) leat\.(?:channels|links|stream_producers|users|permissions|configuration)\b` +
		`|\b(?:insert into|delete from) leat\.(?:schedules|relays|mirrors|tokens)\b`)
	bareLock = regexp.MustCompile(`advisory_\w+\(\d|classid = \d`)
)

// The layering rules apply to SQL too, in .sql files and in Go: a folder may call the functions of the folders that it
// may import, and package queries may also call those of projections.
func TestDependenciesInSQL(t *testing.T) {
	t.Parallel()
	texts := readSources(t)
	maps.DeleteFunc(texts, func(file, _ string) bool { return within(file, outboxPackage) })
	owners := map[string]string{}
	for file, text := range texts {
		for _, m := range createdFunction.FindAllStringSubmatch(text, -1) {
			owners[m[1]] = folder(file)
		}
	}
	for file, text := range texts {
		from := folder(file)
		may := append([]string{"", from}, arrows[from]...)
		if from == "queries" {
			may = append(may, "projections")
		}
		for _, m := range calledFunction.FindAllStringSubmatch(text, -1) {
			if !slices.Contains(may, owners[m[1]]) && !slices.Contains(sqlExceptions, file+" "+m[1]) {
				t.Errorf("%s must not call leat.%s of %s", file, m[1], owners[m[1]])
			}
		}
		for _, m := range changedTable.FindAllStringSubmatch(text, -1) {
			if from != "projections" && slices.Contains(queueTables, m[1]) && !slices.Contains(sqlExceptions, file+" "+m[1]) {
				t.Errorf("%s must not change leat.%s: projections does", file, m[1])
			}
		}
		if change := changedCatalog.FindString(text); change != "" && from != "projections" {
			t.Errorf("%s: %s… must be an event, through leat_core.record_catalog", file, change)
		}
		if lock := bareLock.FindString(text); lock != "" {
			t.Errorf("%s: %s… must name the lock as leat_core.lock_class does", file, lock)
		}
	}
}

// readSources has the SQL and Go of the module without tests, migrations and comments.
func readSources(t *testing.T) map[string]string {
	t.Helper()
	const root = "../../../.."
	texts := map[string]string{}
	for top := range arrows {
		if top == "migrations" {
			continue
		}
		require.NoError(t, filepath.WalkDir(filepath.Join(root, top), func(path string, entry fs.DirEntry, err error) error {
			if isGenerated(entry) {
				return fs.SkipDir
			}
			if err != nil || entry.IsDir() || strings.HasSuffix(path, "_test.go") ||
				!slices.Contains([]string{".go", ".sql"}, filepath.Ext(path)) {
				return err
			}
			text, err := os.ReadFile(path)
			name, _ := filepath.Rel(root, path)
			texts[filepath.ToSlash(name)] = withoutComments(string(text))
			return err
		}))
	}
	return texts
}

func withoutComments(text string) string {
	var code strings.Builder
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "--")
		if !strings.HasPrefix(strings.TrimSpace(line), "//") {
			code.WriteString(line)
			code.WriteByte('\n')
		}
	}
	return code.String()
}
