package migrations

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"
)

// minServerVersion is the oldest server_version_num that Leat runs on.
const minServerVersion = 150000

// NewerError says that a newer binary has migrated the database.
type NewerError struct {
	Database int64 // schema version of the database
	Binary   int64 // highest schema version that this binary knows
}

func (e *NewerError) Error() string {
	return fmt.Sprintf("the database has schema version %d, this leat knows only up to %d: run a newer leat", e.Database, e.Binary)
}

// UnsupportedError says that Leat cannot use a server or database as it is.
type UnsupportedError struct {
	What string // what was checked, for example "server version"
	Have string // what was found
	Need string // what is needed
}

func (e *UnsupportedError) Error() string {
	return fmt.Sprintf("unsupported database: %s is %s, need %s", e.What, e.Have, e.Need)
}

const serverInfoSQL = `-- migrations.serverInfo
select current_setting('server_version_num')::int,
       current_setting('server_version'),
       current_setting('server_encoding')`

// checkServer refuses servers that are too old and databases that cannot hold
// every Unicode character.
func checkServer(ctx context.Context, pool *pgxpool.Pool) error {
	var number int
	var version, encoding string
	if err := pool.QueryRow(ctx, serverInfoSQL).Scan(&number, &version, &encoding); err != nil {
		return fmt.Errorf("read server version: %w", err)
	}
	if number < minServerVersion {
		return &UnsupportedError{What: "server version", Have: version, Need: fmt.Sprintf("%d or newer", minServerVersion/10000)}
	}
	if encoding != "UTF8" {
		return &UnsupportedError{What: "encoding", Have: encoding, Need: "UTF8"}
	}
	return nil
}

// state is the schema version and function digest, which determine whether an upgrade is needed.
type state struct {
	version         int64  // highest applied migration
	functionsDigest string // of the functions; "" if there are none yet
}

// databaseState is the state of a database.
type databaseState struct {
	state
	checksums    map[int64]string // checksums of the applied migrations
	legacySchema *legacySchema    // set by identify for a release that recorded no checksums
}

// mayHaveBeenUsed reports whether a broker may have written to the database, which it cannot without functions.
func (f databaseState) mayHaveBeenUsed() bool { return f.functionsDigest != "" }

// needsTableLocks reports whether an upgrade has to keep other sessions out.
func (f databaseState) needsTableLocks(pending []migration) bool {
	return f.mayHaveBeenUsed() && len(pending) > 0
}

// readUpgradableState reads the state of a database, and refuses one that this binary cannot upgrade.
func readUpgradableState(ctx context.Context, db querier, want *targetSchema) (databaseState, error) {
	have, err := readState(ctx, db)
	if err != nil {
		return have, err
	}
	if have.version == 0 || len(have.checksums) > 0 {
		return have, want.checkAppliedMigrations(have.version, have.checksums)
	}
	if have.legacySchema, err = detectLegacySchema(ctx, db, have.version); err != nil {
		// Read the state again: another broker may have committed its upgrade since the first read.
		if now, failed := readState(ctx, db); failed == nil && now.state != have.state {
			return readUpgradableState(ctx, db, want)
		}
	}
	return have, err
}

const (
	// bootstrappedSQL checks whether the migrator's own tables exist. It avoids to_regclass, whose cache may be stale
	// after waiting for the migration lock.
	bootstrappedSQL = `-- migrations.bootstrapped
select count(*) = 2
from pg_catalog.pg_class c
join pg_catalog.pg_namespace n on n.oid = c.relnamespace
where n.nspname = 'leat' and c.relname in ('schema_versions', 'sql_functions')`

	stateSQL = `-- migrations.state
select coalesce((select max(version_id) from leat.schema_versions), 0),
       coalesce((select digest from leat.sql_functions), ''),
       (select jsonb_strip_nulls(jsonb_object_agg(v.version_id, to_jsonb(v) -> 'checksum')) from leat.schema_versions v)`
)

// readState reads the state of a database, which may be empty.
func readState(ctx context.Context, db querier) (s databaseState, err error) {
	var bootstrapped bool
	if err := db.QueryRow(ctx, bootstrappedSQL).Scan(&bootstrapped); err != nil {
		return s, fmt.Errorf("look for schema leat: %w", err)
	}
	if !bootstrapped {
		return s, nil
	}
	if err := db.QueryRow(ctx, stateSQL).Scan(&s.version, &s.functionsDigest, &s.checksums); err != nil {
		return s, fmt.Errorf("read schema version: %w", err)
	}
	return s, nil
}

// targetSchema is the state that this binary needs, with the functions to reach it.
type targetSchema struct {
	state
	migrations []migration // sorted by version
	functions  []sqlFile
}

// migrationsUpTo returns the migrations that a database of this version has.
func (t *targetSchema) migrationsUpTo(version int64) []migration {
	if i := slices.IndexFunc(t.migrations, func(m migration) bool { return m.version > version }); i >= 0 {
		return t.migrations[:i]
	}
	return t.migrations
}

// migrationsAfter returns the migrations that a database of this version lacks.
func (t *targetSchema) migrationsAfter(version int64) []migration {
	return t.migrations[len(t.migrationsUpTo(version)):]
}

// migration is a numbered file.
type migration struct {
	sqlFile
	version int64
}

func (m migration) checksum() string { return fmt.Sprintf("%x", sha256.Sum256([]byte(m.text))) }

// afterMigrationCall returns the call that finishes the migration, if a function file defines it.
func (m migration) afterMigrationCall() string {
	return fmt.Sprintf("leat_core.after_migration_%d()", m.version)
}

// sqlFile is one file of SQL.
type sqlFile struct {
	name string
	text string
}

// readTarget reads the migration and function files, and returns the database state that this binary needs. The digest of
// the functions includes the schema version, so every migration recreates them, including any that it dropped.
func readTarget(numbered fs.FS, folders []fs.FS) (t targetSchema, err error) {
	paths, err := fs.Glob(numbered, "*.sql")
	if err != nil {
		return t, err
	}
	slices.Sort(paths)
	for _, p := range paths {
		number, _, _ := strings.Cut(p, "_")
		version, err := strconv.ParseInt(number, 10, 64)
		if err != nil {
			continue // skip unnumbered files, such as bootstrap.sql and rights.sql
		}
		if version <= t.version {
			return t, fmt.Errorf("migration %s does not have a higher number than the one before", p)
		}
		text, err := fs.ReadFile(numbered, p)
		if err != nil {
			return t, err
		}
		// Normalize line endings, which a Git checkout may have converted to CRLF.
		file := sqlFile{name: p, text: strings.ReplaceAll(string(text), "\r\n", "\n")}
		t.version = version
		t.migrations = append(t.migrations, migration{file, version})
	}
	if t.functions, err = readFunctions(folders); err != nil {
		return t, err
	}
	t.functions = append(t.functions, sqlFile{name: "secure", text: hardenFunctionsSQL})
	t.functionsDigest = digestOfFunctions(t.version, append(slices.Clip(t.functions), sqlFile{name: "rights.sql", text: rightsSQL}))
	return t, nil
}

// readFunctions reads the *.sql files of each folder and of its direct subfolders, in the order of the folders and of the
// file names. A file's subfolder is no part of its name, so moving it changes neither that order nor the digest.
func readFunctions(folders []fs.FS) ([]sqlFile, error) {
	var out []sqlFile
	for _, folder := range folders {
		paths, err := functionPaths(folder)
		if err != nil {
			return nil, err
		}
		for _, name := range slices.Sorted(maps.Keys(paths)) {
			text, err := fs.ReadFile(folder, paths[name])
			if err != nil {
				return nil, err
			}
			out = append(out, sqlFile{name: name, text: stateNameReplacer.Replace(string(text))})
		}
	}
	return out, nil
}

// functionPaths returns the paths of a folder's function files, by file name.
func functionPaths(folder fs.FS) (map[string]string, error) {
	paths := map[string]string{}
	for _, pattern := range []string{"*.sql", "*/*.sql"} {
		found, err := fs.Glob(folder, pattern)
		if err != nil {
			return nil, err
		}
		for _, p := range found {
			subfolder, name := path.Split(p)
			if subfolder == "testdata/" {
				continue
			}
			if other, taken := paths[name]; taken {
				return nil, fmt.Errorf("the function files %s and %s have the same name", other, p)
			}
			paths[name] = p
		}
	}
	return paths, nil
}

// Digest identifies the schema that [Run] makes with these functions.
func Digest(functions ...fs.FS) (string, error) {
	target, err := readTarget(migrationFiles, functions)
	return target.functionsDigest, err
}

func digestOfFunctions(version int64, functions []sqlFile) string {
	h := sha256.New()
	fmt.Fprintf(h, "%d\n", version)
	for _, f := range functions {
		fmt.Fprintf(h, "%s %d\n%s", f.name, len(f.text), f.text)
	}
	return hex.EncodeToString(h.Sum(nil))
}
