package migrations

import (
	"context"
	"embed"
	"fmt"
	"io/fs"
	"log/slog"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

//go:embed bootstrap.sql
var bootstrapSQL string

//go:embed *.sql
var migrationFiles embed.FS

// Result says what Run changed.
type Result struct {
	From      int64    // schema version before
	To        int64    // schema version after
	Applied   []string // file names of the migrations, in order
	Functions bool     // whether the functions were replaced
	Owner     string   // the functions are those of another binary, and only this role may replace them; "" otherwise
	Missing   []string // Leat roles that do not exist, because the connected role may not create them
	Rights    bool     // set by Inspect: roles are missing or lack privileges, which Run would fix
}

// CreateRoles returns the statements that make the missing roles.
func (r Result) CreateRoles() string {
	return "create role " + strings.Join(r.Missing, " nologin; create role ") + " nologin"
}

// Run brings the database to the schema of this binary. It applies the numbered migrations,
// and then the SQL functions of the given folders, whose *.sql files are at their root or one level below.
// Several processes may call it at the same time.
//
// The role of the pool must own schema leat, or be allowed to create it. Another role can only
// use a database that has the right version; otherwise the error is an *OwnerError. The error is
// a *NewerError if a newer binary has migrated the database, an *UnknownSchemaError if the schema
// matches no release, and an *UnsupportedError if Leat cannot use the server.
func Run(ctx context.Context, pool *pgxpool.Pool, functions ...fs.FS) (Result, error) {
	return Upgrade(ctx, pool, slog.New(slog.DiscardHandler), nil, functions...)
}

// Upgrade migrates the database like Run, and logs the progress of long steps. If check is not nil, it calls that just before it
// locks out brokers of earlier releases, and rolls the upgrade back if check fails. The callback sees the new schema, and its own
// changes are undone. It must use only tx, because the tables are locked. It is not called for a new database, or if there is
// nothing to upgrade.
func Upgrade(ctx context.Context, pool *pgxpool.Pool, logger *slog.Logger, check func(ctx context.Context, tx pgx.Tx) error, functions ...fs.FS) (Result, error) {
	return run(ctx, upgrade{pool: pool, logger: logger, callerCheck: check}, migrationFiles, functions)
}

func run(ctx context.Context, u upgrade, numbered fs.FS, functions []fs.FS) (Result, error) {
	want, _, res, err := inspect(ctx, u.pool, numbered, functions)
	if err != nil {
		return res, err
	}
	if res.Functions {
		res.Functions = false // set again once the functions have been replaced
		if res.Owner != "" {
			return res, nil // a non-owner keeps the installed functions, which brokers of both versions can use
		}
		u.target = want
		u.result = &res
		if err := u.run(ctx); err != nil {
			return res, err
		}
	}
	res.Missing, err = repairRights(ctx, u.pool)
	return res, err
}

// Inspect is a dry run: it returns what Run would change, with the same errors. Result.Functions is true if the SQL
// functions need replacing, whether Run could do that or only their owner can.
func Inspect(ctx context.Context, pool *pgxpool.Pool, functions ...fs.FS) (Result, error) {
	_, _, res, err := inspect(ctx, pool, migrationFiles, functions)
	if err != nil {
		return res, err
	}
	return withRoleState(ctx, pool, res)
}

// withRoleState adds the state of the roles to a result of inspect.
func withRoleState(ctx context.Context, pool *pgxpool.Pool, res Result) (Result, error) {
	if res.From != res.To {
		return res, nil // privileges cannot be checked until the schema is migrated
	}
	rights, err := readRights(ctx, pool)
	res.Missing = rights.missingRoles
	res.Rights = rights.needsRepair
	return res, err
}

func inspect(ctx context.Context, pool *pgxpool.Pool, numbered fs.FS, functions []fs.FS) (want targetSchema, have databaseState, res Result, err error) {
	if want, err = readTarget(numbered, functions); err != nil {
		return want, have, res, err
	}
	if err := checkServer(ctx, pool); err != nil {
		return want, have, res, err
	}
	if have, err = readUpgradableState(ctx, pool, &want); err != nil {
		return want, have, res, err
	}
	res = Result{From: have.version, To: want.version, Functions: have.state != want.state}
	if !res.Functions {
		return want, have, res, nil
	}
	if err := pool.QueryRow(ctx, otherOwnerSQL).Scan(&res.Owner); err != nil {
		return want, have, res, fmt.Errorf("look for the owner of schema leat: %w", err)
	}
	if res.Owner != "" && have.version != want.version {
		return want, have, res, &OwnerError{Owner: res.Owner, Database: have.version, Binary: want.version}
	}
	if res.Owner == "" && have.mayHaveBeenUsed() {
		err = checkRemovals(ctx, pool, have, &want)
	}
	return want, have, res, err
}
