package pgsession

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// IdleTimeout is how long a transaction may wait for its client before PostgreSQL ends the session. It bounds how
// long a frozen broker holds locks.
const IdleTimeout = 15 * time.Second

// ApplicationRole is the login that the embedded server has for applications.
const ApplicationRole = "leat_application"

// settings maps lower-case names of PostgreSQL parameters to values.
type settings map[string]string

// startupSettings is sent as startup parameters. PgBouncer refuses most others, but restores these for each transaction.
var startupSettings = settings{
	"client_encoding":             "UTF8",
	"datestyle":                   "ISO, MDY",
	"standard_conforming_strings": "on",
	"timezone":                    "UTC",
}

// requiredSettings lists the settings that correctness depends on.
var requiredSettings = settings{
	"default_transaction_isolation": "read committed",

	// Commands set their own timeouts, and a rebuild must run to completion.
	"statement_timeout":    "0",
	"lock_timeout":         "0",
	"transaction_timeout":  "0",
	"idle_session_timeout": "0",

	"array_nulls":            "on",
	"backslash_quote":        "safe_encoding",
	"bytea_output":           "hex",
	"extra_float_digits":     "1",
	"gin_fuzzy_search_limit": "0",
	"intervalstyle":          "postgres",
	"quote_all_identifiers":  "off",
	"transform_null_equals":  "off",

	"client_min_messages": "notice", // needed to see the warning about a cancelled wait for a synchronous standby
	"exit_on_error":       "off",
}

// tunableSettings has defaults that a parameter of the URL may override.
var tunableSettings = settings{
	"idle_in_transaction_session_timeout": IdleTimeout.String(),

	// Query plans are tested with these planner settings.
	"jit":              "off",
	"plan_cache_mode":  "auto",
	"random_page_cost": "1.1",
}

// extractSessionSettings returns the session settings to enforce, and removes them from the startup parameters.
func extractSessionSettings(params map[string]string) settings {
	pins := maps.Clone(requiredSettings)
	maps.Copy(pins, tunableSettings)
	for spelled, value := range params {
		name := strings.ToLower(spelled)
		if tunableSettings[name] != "" && value != "" {
			pins[name] = value
		}
		if pins[name] != "" || startupSettings[name] != "" {
			delete(params, spelled)
		}
	}
	maps.Copy(params, startupSettings)
	return pins
}

// join formats each name and quoted value, and joins the results.
func (s settings) join(format, separator string) string {
	parts := make([]string, 0, len(s))
	for _, name := range slices.Sorted(maps.Keys(s)) {
		parts = append(parts, fmt.Sprintf(format, name, "'"+strings.ReplaceAll(s[name], "'", "''")+"'"))
	}
	return strings.Join(parts, separator)
}

// setReadCommittedSQL sets the isolation level of the current transaction only. Unlike SET TRANSACTION, it raises no warning
// outside a transaction block.
const setReadCommittedSQL = `set transaction_isolation = 'read committed'`

// synchronousCommitExpr selects the configured synchronous_commit, raising off to on. It reads reset_val, which ignores what the
// session has set.
const synchronousCommitExpr = `coalesce(nullif(s.reset_val, 'off'), 'on')
from pg_catalog.pg_settings s
where s.name = 'synchronous_commit'`

// hasStandbyExpr says whether the server is a primary that names synchronous standbys.
const hasStandbyExpr = `current_setting('synchronous_standby_names') <> '' and not pg_is_in_recovery()`

// inspectSessionSQL reads a new session's identity and settings. It switches to read committed first, because a standby
// refuses queries if the default is serializable.
const inspectSessionSQL = `-- pgsession.inspectSession
set local statement_timeout = 0; ` + setReadCommittedSQL + `;
select pg_backend_pid(), current_setting('transaction_timeout', true), current_setting('session_replication_role'),
    ` + serverStartExpr + `, ` + hasStandbyExpr + `, to_regrole('` + ApplicationRole + `') is not null, ` + synchronousCommitExpr

// adaptToServer adapts the session settings to the connection's server, and reports whether the connection goes through a
// pooler, and whether the server has synchronous standbys. It stores the server's start time in the connection's CustomData,
// where serverSessionOf reads it.
func (s settings) adaptToServer(ctx context.Context, conn *pgconn.PgConn) (pins settings, pooled, hasStandby bool, err error) {
	results, err := conn.Exec(ctx, inspectSessionSQL).ReadAll()
	if err != nil {
		return nil, false, false, fmt.Errorf("read session settings: %w", err)
	}
	if len(results) != 3 || len(results[2].Rows) != 1 {
		return nil, false, false, fmt.Errorf("read session settings: unexpected response from server version %q", conn.ParameterStatus("server_version"))
	}
	row := results[2].Rows[0]
	conn.CustomData()[serverStartKey] = string(row[3])
	pins = settings{"synchronous_commit": string(row[6])}
	maps.Copy(pins, s)
	if row[1] == nil { // transaction_timeout does not exist before PostgreSQL 17
		delete(pins, "transaction_timeout")
	}
	// The value replica disables triggers and cascading deletes. Changing the setting requires a privilege, so other
	// values are left alone.
	if string(row[2]) == "replica" {
		pins["session_replication_role"] = "origin"
	}
	// There Leat is a superuser, and applications own the schema public. A function of theirs that matches the arguments of a
	// call better than PostgreSQL's own would run with Leat's rights.
	if string(row[5]) == "t" {
		pins["search_path"] = "pg_temp"
	}
	return pins, string(row[0]) != strconv.FormatUint(uint64(conn.PID()), 10), string(row[4]) == "t", nil
}

const durabilitySQL = `-- pgsession.durability
select s.setting, ` + hasStandbyExpr + `, coalesce(current_setting('leat.stalled', true), '') = 'on', ` + synchronousCommitExpr

// FollowDurability returns a periodic task that renews the pool's connections after a configuration reload has changed
// synchronous_commit, or whether there are synchronous standbys. Each connection adapts to both when it opens, so it would
// otherwise ignore a stricter value until it expires. The task also renews connections that are read-only while a standby is away.
func FollowDurability(pool *pgxpool.Pool) func(context.Context) error {
	type durability struct {
		wanted              string
		hasStandby, stalled bool
	}
	var last durability
	return func(ctx context.Context) error {
		var (
			pinned string
			now    durability
		)
		if err := pool.QueryRow(ctx, durabilitySQL).Scan(&pinned, &now.hasStandby, &now.stalled, &now.wanted); err != nil {
			return err
		}
		if now.wanted != pinned || now.stalled || last.wanted != "" && now != last {
			pool.Reset()
		}
		last = now
		return nil
	}
}
