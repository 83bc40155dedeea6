package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// branch is a database whose broker archives continuously.
type branch struct {
	*clitest.Process
	pool      *pgxpool.Pool
	archive   string
	tokenFile string // where the broker writes a token
	login     string // the file with the token of the commands; "": none
}

func serveBranch(t *testing.T, pool *pgxpool.Pool, archive string) *branch {
	t.Helper()
	b := &branch{pool: pool, archive: archive, tokenFile: filepath.Join(t.TempDir(), "admin.token")}
	b.Process = clitest.Serve(t, "--database-url", dbtest.URL(pool), "--projections=false", "--archive", archive, "--archive-interval", "50ms", "--token-file", b.tokenFile)
	return b
}

func (b *branch) logIn(token string) {
	b.login = filepath.Join(b.T.TempDir(), "token")
	clitest.WriteFile(b.T, b.login, token)
}

// exits runs a command, whose arguments are separated by spaces.
func (b *branch) exits(code int, command string) clitest.Result {
	b.T.Helper()
	args := strings.Fields(command)
	if b.login != "" {
		args = append(args, "--token-file", b.login)
	}
	return b.Exits(code, "", args...)
}

// run runs the commands in the lines of a text, and returns the output of the last one.
func (b *branch) run(commands string) (out string) {
	b.T.Helper()
	for command := range strings.Lines(commands) {
		out = b.exits(exitOK, command).Out
	}
	return strings.TrimSpace(out)
}

func (b *branch) sql(statements string) string {
	b.T.Helper()
	return clitest.InDatabase(b.T, dbtest.URL(b.pool), statements)
}

// stop stops the broker once the archive has caught up.
func (b *branch) stop() {
	b.T.Helper()
	end := b.sql(`select max(position) from leat.events where kind::text not like 'log.%'`)
	require.Eventually(b.T, func() bool {
		return b.sql(`select archived_to >= `+end+` and not unfinished and not exists (select from leat.archive_erasures) from leat.archiver`) == "t"
	}, timeout, 20*time.Millisecond)
	require.Zero(b.T, b.Interrupt())
}

// backUp returns a copy of the database.
func (b *branch) backUp() *pgxpool.Pool {
	b.T.Helper()
	b.stop()
	backup := dbtest.NewCopy(b.T, b.pool)
	b.Process = serveBranch(b.T, b.pool, b.archive).Process
	return backup
}

// restore starts a broker on a copy of a backup.
func (b *branch) restore(backup *pgxpool.Pool, archive string) *branch {
	b.T.Helper()
	restored := serveBranch(b.T, dbtest.NewCopy(b.T, backup), archive)
	restored.login = b.login
	return restored
}

// takeOver returns the result, and its revocations as "user kind".
func (b *branch) takeOver(code int) (result api.Takeover, revoked []string) {
	b.T.Helper()
	result = clitest.Decode[api.Takeover](b.T, []byte(b.exits(code, "archive --takeover -o json").Out))
	for _, r := range result.Revocations {
		revoked = append(revoked, r.User+" "+r.Kind)
	}
	return result, revoked
}

func TestTakeoverRepeatsWhatTheRestoreHasUndone(t *testing.T) {
	t.Parallel()
	production := serveBranch(t, dbtest.NewYoung(t), t.TempDir())
	root := production.run("user create root --role admin --token")
	production.logIn(root)
	leaked := production.run("user create shop --allow read,publish:orders.# --token")
	eve := production.run(`channel declare orders
		user create away
		user create back
		user create twice
		user create ann --role operator
		publish orders "Bob" --key bob
		publish orders "Eve" --key eve --field messageId`)
	const (
		password = `select leat_core.alter_user('ann', jsonb_build_object('hash', gen_random_uuid()), null);`
		vhost    = `select leat_core.change_catalog(jsonb_build_array('{"op": "declare_vhost", "name": "v", "default_queue_type": "classic", "policies": {}}'
			|| jsonb_build_object('permissions', '`
	)
	production.sql(password + vhost + `{"shop": {"read": ".*", "write": "^a"}, "back": {"read": "b"}}'::jsonb)), null);
		insert into leat.sessions (id, user_name, secret, expires_at, idle) values ('1', 'back', '', 'tomorrow', '1h'), ('2', 'shop', '', 'tomorrow', '1h')`)
	backup := production.backUp()

	production.sql(password + vhost + `{"shop": {"read": "^r", "write": ".*"}, "away": {"read": ".*"}}'::jsonb)), null);
		select leat_core.append('user.logged_out', null, null, null, '{"user": "back"}')`)
	production.logIn(production.run("user create successor --role admin --token"))
	production.run(`erase --key eve --yes
		token revoke ` + leaked + `
		user alter shop --allow read,consume:orders.eu
		user alter away --disabled --role operator
		user alter back --disabled
		user alter back --disabled=false
		user delete twice
		user create twice --role admin
		user delete root`)
	production.stop()

	restored := production.restore(backup, production.archive)
	restored.logIn(root)
	result, revoked := restored.takeOver(exitOK)
	require.Equal(t, []string{"shop token", "ann password", "away disabled", "root user", "shop rights", "twice user", "back vhost", "shop vhost", "back sessions"}, revoked)
	require.Len(t, result.Erased, 1)
	require.Equal(t, eve, result.Erased[0].String())
	require.Equal(t, &api.TokenFile{User: "admin", File: restored.tokenFile}, result.NewToken)
	restored.exits(exitFailed, "status")
	restored.logIn(leaked)
	require.Contains(t, restored.exits(exitFailed, "user show").Errs, "revoked")

	restored.login = restored.tokenFile
	require.Equal(t, `"Bob"`, restored.run("peek orders --field payload"))
	require.Equal(t, "false", restored.run("status --field copy.needsTakeover"))
	require.Equal(t, "admin admin f f, ann operator f f, away application t f, back application f f, shop application f f orders.eu {read}", restored.sql(`
		select string_agg(concat_ws(' ', name, role, disabled, has_password, channels, rights), ', ' order by name)
		from leat.users left join leat.permissions on user_name = name`))
	require.JSONEq(t, `{"shop": {"read": "^r", "write": "^a"}}`, restored.sql(`select permissions from leat.vhosts`))
	require.Equal(t, "shop", restored.sql(`select string_agg(user_name, ' ') from leat.sessions`))

	// What an administrator grants afterwards stays.
	restored.run("user create twice\nuser alter away --disabled=false\nuser alter shop --allow publish:#")
	require.Contains(t, restored.run("archive --takeover"), "No erasure or revocation had to be repeated.")
}

func TestTakeoverWithoutTheWholeArchive_Long(t *testing.T) {
	t.Parallel()
	production := serveBranch(t, dbtest.NewYoung(t), filepath.Join(t.TempDir(), "archive"))
	production.run("channel declare orders")
	withoutUsers := production.backUp()
	production.logIn(production.run("user create root --role admin --token"))
	production.run("user create ann\nuser create bob\nuser create cem")
	backup := production.backUp()
	production.run("user delete ann\nuser delete cem")
	production.backUp()
	production.run("user delete bob")
	production.stop()

	// However old the archive is, a revocation does not wait for its interval.
	due := func(statements string) bool {
		production.sql(statements)
		state, err := queries.New(production.pool).Archive(t.Context())
		require.NoError(t, err)
		return state.Due
	}
	require.False(t, due(`update leat.archiver set every = '1h', files = 10000, unfinished = false, failure = ''; select leat.publish('orders', '1')`))
	require.True(t, due(`select leat_core.alter_user('root', '{}', null)`))

	// The original had been closed by its first user.
	open := production.restore(withoutUsers, production.archive)
	open.login = ""
	require.Contains(t, open.run("archive --takeover"), "A new token of admin is in "+open.tokenFile)
	open.exits(exitFailed, "status")

	moved := production.archive + ".moved"
	require.NoError(t, os.Rename(production.archive, moved))
	restored := production.restore(backup, production.archive)
	require.Contains(t, restored.exits(exitRefused, "archive --takeover").Errs, "there is no archive in "+production.archive)
	require.Equal(t, "false", restored.run("status --field copy.needsTakeover"))
	restored.run("user delete cem\nuser create cem")
	require.Zero(t, restored.Interrupt())

	// Files from before the backup are not read, and a damaged one hides only its own events.
	m, err := archivetest.Manifest(moved)
	require.NoError(t, err)
	require.NoError(t, os.Remove(filepath.Join(moved, m.Files[0].Name)))
	deletion := clitest.Decode[domain.Position](t, []byte(production.sql(`select max(position) from leat.events where kind = 'user.deleted'`)))
	var damaged string
	for _, f := range m.Files {
		if f.From <= deletion {
			damaged = filepath.Join(moved, f.Name)
		}
	}
	require.NoError(t, os.Rename(damaged, damaged+".away"))
	restored.Process = serveBranch(t, restored.pool, moved).Process
	result, revoked := restored.takeOver(exitRefused)
	require.Equal(t, []string{"ann user"}, revoked)
	require.Len(t, result.Failures, 1)
	require.Contains(t, result.Failures[0], filepath.Base(damaged))
	require.NoError(t, os.Rename(damaged+".away", damaged))
	_, revoked = restored.takeOver(exitOK)
	require.Equal(t, []string{"bob user"}, revoked)
}

func TestTakeoverAcrossBranches_Long(t *testing.T) {
	t.Parallel()
	first := serveBranch(t, dbtest.NewYoung(t), t.TempDir())
	first.logIn(first.run("user create root --role admin --token"))
	first.run(`user create ann
		user create bob
		user create cem
		channel declare orders
		publish orders "Ann" --key ann
		publish orders "Bob" --key bob
		publish orders "Cem" --key cem
		schedule declare greeting "Ann" --key ann --cron @yearly --to orders`)
	older := first.backUp()
	lost := first.run(`publish orders "lost" --key lost --field messageId`)
	first.run("user delete ann\nschedule delete greeting\nerase --key ann --yes\nerase --key lost --yes")
	newer := first.backUp()
	first.run("user delete bob\nerase --key bob --yes")
	first.stop()

	// The broker has a new archive, so the takeover reads the one that the backup names.
	second := first.restore(newer, t.TempDir())
	_, revoked := second.takeOver(exitOK)
	require.Equal(t, []string{"bob user"}, revoked)
	require.Equal(t, `"Cem"`, second.run("peek orders --field payload"))
	second.run("user delete cem\nerase --key cem --archive " + first.archive + " --yes")
	second.stop()

	// The first archive has no event of that erasure. An application reuses a position before a broker starts.
	older = dbtest.NewCopy(t, older)
	require.Equal(t, lost, clitest.InDatabase(t, dbtest.URL(older), `select setval('leat.position_seq', `+lost+` - 1); select leat.publish('orders', '"new"')`))
	for archive, want := range map[string][]string{first.archive: {"ann user", "bob user"}, second.archive: {"ann user", "bob user", "cem user"}} {
		third := first.restore(older, archive)
		result, revoked := third.takeOver(exitOK)
		require.Equal(t, want, revoked)
		require.Equal(t, []string{"greeting"}, result.Schedules)
		require.Equal(t, `"new"`, third.run("peek orders --field payload"))
	}
}

// dropLog lets retention drop all events so far. The broker must have no archive to wait for.
func (b *branch) dropLog() {
	b.T.Helper()
	log := &audited{Process: b.Process, pool: b.pool}
	end := b.sql(`select max(position) from leat.events`)
	log.closePartition()
	for b.sql(`select exists (select from leat.log_begin where first_position > `+end+`)`) != "t" {
		log.dropClosed()
	}
}

func TestTakeoverAfterRetention_Long(t *testing.T) {
	t.Parallel()
	production := serveBranch(t, dbtest.NewYoung(t), t.TempDir())
	production.run(`channel declare orders
		publish orders "Bob" --key bob
		publish orders "Eve" --key eve`)
	nightly := t.TempDir()
	production.run(strings.Repeat("archive --to "+nightly+"\n", 2))
	backup := production.backUp()
	production.run("erase --key eve --yes\narchive --forget " + nightly)
	production.stop()

	// Retention has passed the restore, and kept only the queued messages.
	restored := production.restore(backup, "off")
	restored.run("archive --forget " + nightly)
	restored.dropLog()
	result, _ := restored.takeOver(exitOK)
	require.Len(t, result.Erased, 1)
	require.Equal(t, `"Bob"`, restored.run("peek orders --field payload"))

	// The original has dropped events that none of its archives has.
	production = serveBranch(t, production.pool, "off")
	production.run(`publish orders "Cem"`)
	production.dropLog()
	require.Zero(t, production.Interrupt())
	production = serveBranch(t, production.pool, t.TempDir())
	production.run(`publish orders "Dan"`)
	production.stop()
	partial := production.restore(backup, production.archive).exits(exitRefused, "archive --takeover")
	require.Contains(t, partial.Errs, "no archive has what came between")
	require.Contains(t, partial.Out, "1 message erased again")
	require.Contains(t, partial.Out, "leat erase --archive "+nightly)
}
