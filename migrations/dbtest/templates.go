package dbtest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/migrations"
	"leat/migrations/pgserver"
)

// templates has the names of the databases that tests get copies of.
type templates struct {
	migrated  string
	prefilled string // has a long log; "" without prefillPartitionsEnv
	lent      string // see Borrow; "" if databases are not lent
}

func nameTemplates(prefix string) templates {
	names := templates{migrated: prefix}
	if os.Getenv(prefillPartitionsEnv) != "" {
		names.prefilled = prefix + "_aged"
	} else if os.Getenv(URLEnv) == "" && !simulatesHostedService() {
		names.lent = prefix + "_lent"
	}
	return names
}

// lengthenLockTimeoutsSQL leaves the timeouts below a second alone: after those, Leat tries again by itself.
const lengthenLockTimeoutsSQL = `
do $$
declare
    f regprocedure;
begin
    for f in select p.oid from pg_proc p, unnest(p.proconfig) c where c ~ '^lock_timeout=[0-9]+s$' loop
        execute format('alter function %s set lock_timeout = %L', f, '1min');
    end loop;
end
$$`

// extendLogSQL makes the partitions of a running broker, unless the package's tests need no functions.
const extendLogSQL = `
do $$
begin
    if to_regproc('leat_core.make_partitions') is not null then
        perform leat_core.make_partitions();
    end if;
end
$$`

func (e *environment) createTemplates(ctx context.Context, admin *pgxpool.Pool) error {
	if simulatesHostedService() {
		if _, err := admin.Exec(ctx, hostedOwnerSQL); err != nil {
			return err
		}
	}
	if err := createTemplate(ctx, admin, e.templates.migrated, "template0", e.migrate); err != nil {
		return err
	}
	if e.templates.prefilled != "" {
		return createTemplate(ctx, admin, e.templates.prefilled, e.templates.migrated, prefillTemplate)
	}
	if e.templates.lent == "" {
		return nil
	}
	return createTemplate(ctx, admin, e.templates.lent, e.templates.migrated, func(ctx context.Context, pool *pgxpool.Pool) error {
		_, err := pool.Exec(ctx, extendLogSQL+";"+lengthenLockTimeoutsSQL)
		return err
	})
}

// createTemplate copies a database, and changes the copy.
func createTemplate(ctx context.Context, admin *pgxpool.Pool, name, original string, change func(context.Context, *pgxpool.Pool) error) error {
	if err := createDatabase(ctx, admin, name, original); err != nil {
		return err
	}
	pool, err := connect(ctx, admin, name)
	if err != nil {
		return err
	}
	defer pool.Close() // a template must have no sessions while it is copied
	return change(ctx, pool)
}

// migrate makes a database that tests get copies of.
func (e *environment) migrate(ctx context.Context, pool *pgxpool.Pool) error {
	if _, err := migrations.Run(ctx, pool, e.sqlFunctionFiles...); err != nil {
		return fmt.Errorf("migrate the template: %w", err)
	}
	// Force the default role names, which tests hard-code, even if other test databases on the server already use them.
	if err := migrations.SetRolePrefix(ctx, pool, migrations.DefaultRolePrefix); err != nil {
		return err
	}
	// The migrations leave dead rows in the catalogs, which each copy would otherwise read and vacuum.
	if _, err := pool.Exec(ctx, "vacuum (full, analyze) pg_proc, pg_class, pg_attribute, pg_type, pg_depend, pg_index, pg_constraint"); err != nil {
		return err
	}
	// The vacuum has removed the catalog cache file. Let a new session write it here, so that each clone does not have
	// to.
	pool.Reset()
	return pool.Ping(ctx)
}

// preparedDirEnv names a folder in which the test binaries of one run share their prepared data. .ci/go sets it.
const preparedDirEnv = "LEAT_TEST_PREPARED"

// prepared returns the folder of a stopped server on which initdb and prepare have run. Of the test binaries that have the
// same SQL functions, the first one does that for all.
func (e *environment) prepared(kind string, prepare func(context.Context, *pgxpool.Pool) error) (dir string, err error) {
	// os.Getenv would make the folder's name a part of the key under which go test caches results.
	parent, shared := syscall.Getenv(preparedDirEnv)
	if !shared {
		if parent, err = e.tempDir(); err != nil {
			return "", err
		}
	}
	digest, err := migrations.Digest(e.sqlFunctionFiles...)
	if err != nil {
		return "", err
	}
	dir = filepath.Join(parent, kind+"-"+digest[:16])
	lock, err := os.Create(dir + ".lock")
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", err
	}
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return dir, err
	}
	unfinished, err := os.MkdirTemp(parent, "")
	if err == nil {
		err = errors.Join(os.Chmod(parent, 0o755), prepareServer(unfinished, prepare)) // under root, the server runs as another user
	}
	if err != nil {
		return "", err
	}
	return dir, os.Rename(unfinished, dir)
}

func prepareServer(dir string, prepare func(context.Context, *pgxpool.Pool) error) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), defaultTimeout)
	defer cancel()
	server, err := pgserver.Start(ctx, serverConfig(dir, map[string]string{"fsync": "off", "autovacuum": "off"}))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Stop(ctx)) }()
	pool, err := pgxpool.New(ctx, server.URL())
	if err != nil {
		return err
	}
	defer pool.Close()
	return prepare(ctx, pool)
}

// copyData copies the data of a stopped server to the folder of a new one.
func copyData(ctx context.Context, from, to string) error {
	out, err := exec.CommandContext(ctx, "cp", "-Rp", filepath.Join(from, "pgdata"), filepath.Join(from, "password"), to).CombinedOutput()
	if err != nil {
		return fmt.Errorf("copy the prepared data: %w: %s", err, out)
	}
	return nil
}
