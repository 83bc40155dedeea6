//go:build unix

package system

import (
	"context"
	"net/url"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

const (
	inBetween    = 20 * time.Millisecond
	restoredLine = "this database was restored from a copy, and lacks what was written after the copy. Streams have a new epoch: " +
		"consumers that had read beyond the end of a stream get the error epoch_changed, all others continue"
)

// tools runs PostgreSQL's own programs, in the version of a pool's server.
type tools struct {
	t   *testing.T
	bin string
}

func toolsOf(t *testing.T, pool *pgxpool.Pool) tools {
	t.Helper()
	var bin string
	require.NoError(t, pool.QueryRow(t.Context(), `select setting from pg_catalog.pg_config where name = 'BINDIR'`).Scan(&bin))
	return toolsIn(t, bin)
}

func toolsIn(t *testing.T, bin string) tools {
	t.Helper()
	if _, err := exec.LookPath(filepath.Join(bin, "pg_dump")); err != nil {
		dbtest.Missing(t, "this PostgreSQL comes without pg_dump")
	}
	return tools{t, bin}
}

func (u tools) run(name string, args ...string) {
	u.t.Helper()
	out, err := exec.CommandContext(u.t.Context(), filepath.Join(u.bin, name), args...).CombinedOutput()
	require.NoError(u.t, err, "%s: %s", name, out)
}

// newDatabase creates a database and returns its URL.
func newDatabase(t *testing.T, server, name string) string {
	t.Helper()
	admin, err := dbtest.Connect(t.Context(), server)
	require.NoError(t, err)
	defer admin.Close()
	_, err = admin.Exec(t.Context(), `create database `+name+` template template0`)
	require.NoError(t, err)
	u, err := url.Parse(server)
	require.NoError(t, err)
	u.Path = "/" + name
	return u.String()
}

// past holds values recorded while filling a broker with test data, for the test to check after a restore.
type past struct {
	epoch   domain.Position // the stream's epoch
	receipt string          // receipt of a leased message
	last    domain.Position
}

// lived fills a broker. A queue has messages that are ready, leased, dead, delayed and
// settled. A FIFO queue has an open circuit. A stream of 10 messages has a link, a point
// and a group. There are also a relay, an incomplete republish, and a seal.
func lived(t *testing.T, p *process, pool *pgxpool.Pool) past {
	t.Helper()
	p.Leat("channel", "declare", "jobs")
	p.Leat("channel", "declare", "strict", "--mode", "fifo")
	p.Leat("channel", "declare", "flow", "--kind", "stream")
	p.Leat("channel", "declare", "copies")
	p.Leat("channel", "declare", "again", "--mode", "fifo")
	p.Leat("link", "declare", "flow", "copies")
	p.Exits(exitOK, strings.Repeat("{\"payload\":1}\n", 10), "publish", "flow", "--ndjson")
	p.Exits(exitOK, strings.Repeat("{\"payload\":1,\"routingKey\":\"k\"}\n", 10), "publish", "jobs", "--ndjson")
	p.Leat("publish", "jobs", "later", "--delay", "1h")
	p.Leat("publish", "strict", "bad", "--key", "k")
	p.Leat("publish", "strict", "next", "--key", "k")
	p.Leat("nack", "strict", deliver(p, "strict").Receipt, "--action", "deadLetter")
	p.Leat("nack", "jobs", deliver(p, "jobs").Receipt, "--action", "deadLetter")
	p.Leat("ack", "jobs", deliver(p, "jobs").Receipt)
	p.Leat("point", "create", "flow", "billing", "--from", "earliest")
	p.Leat("point", "create", "flow", "group", "--from", "earliest", "--partitions", "4")
	p.Leat("point", "commit", "flow", "billing", "4")
	exec := func(sql string) {
		t.Helper()
		_, err := pool.Exec(t.Context(), sql)
		require.NoError(t, err)
	}
	exec(`create table watermill_orders ("offset" bigserial, uuid varchar(36) not null, created_at timestamp default current_timestamp,
		payload json, metadata json, transaction_id xid8 not null, primary key (transaction_id, "offset"))`)
	exec(writeRows)
	p.Leat("channel", "declare", "relayed")
	p.Leat("relay", "declare", "orders", "--topic", "orders", "--to", "relayed", "--every", "20ms")
	require.Eventually(t, func() bool { return clitest.Value[api.Relay](p, "relay", "show", "orders").Moved == 3 }, timeout, inBetween)
	exec(`select (leat_core.begin_republish(leat_core.plan_republish('jobs', 'again', null, null, null, null, null, null, null, 0, 'test'), 'test')).id`)
	known := past{receipt: deliver(p, "jobs").Receipt}
	known.epoch = clitest.Value[api.Channel](p, "channel", "show", "flow").Epoch
	known.last = clitest.Value[api.Status](p, "status").LastPosition
	p.Leat("log", "seal")
	return known
}

// deliver takes a message from a queue.
func deliver(p *process, queue string) api.Delivery {
	p.T.Helper()
	polled := clitest.Value[api.PollResult](p, "poll", queue, "--wait", "30s", "--lease", "1h")
	require.Len(p.T, polled.Deliveries, 1)
	return polled.Deliveries[0]
}

const writeRows = `insert into watermill_orders (uuid, payload, metadata, transaction_id)
	select n, '1', '{}', pg_current_xact_id() from generate_series(1, 3) n`

// page reads a stream from an offset in an epoch.
func page(t *testing.T, p *process, epoch domain.Position, from string) (api.StreamPage, error) {
	t.Helper()
	c, err := client.New(p.URL, client.Options{})
	require.NoError(t, err)
	defer c.Close()
	return c.ReadStream(t.Context(), "flow", client.StreamFilter{From: from, Epoch: epoch})
}

// changed asserts that err has the code EpochChanged, which rejects a stream cursor from before a restore, and returns
// its details.
func changed(t *testing.T, err error) *api.Problem {
	t.Helper()
	var problem *api.Problem
	require.ErrorAs(t, err, &problem)
	require.Equal(t, domain.EpochChanged, problem.Code)
	return problem
}

// After a restore from a dump into another cluster, everything continues: positions,
// points, relays, republishes, projections, leases, and the chain of seals. A reader can
// continue with its old cursor if the dump has all messages that the reader has received.
// Otherwise, the reader gets an error, even if new messages have the same offsets now.
func TestRestoredFromDump(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	use := toolsOf(t, pool)
	since := time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)
	broker := serveProcess(t, "--database-url", address)
	known := lived(t, broker, pool)
	dir := t.TempDir()
	early, late := filepath.Join(dir, "early"), filepath.Join(dir, "late")
	use.run("pg_dump", "--format=custom", "--no-owner", "--file", early, address)
	broker.Exits(exitOK, strings.Repeat("{\"payload\":2}\n", 5), "publish", "flow", "--ndjson")
	stats := caught(t, broker, since)
	broker.Leat("log", "seal")
	use.run("pg_dump", "--no-owner", "--file", late, address)
	require.Nil(t, clitest.Value[api.Status](broker, "status").Restored)

	server := dbtest.Cluster(t, map[string]string{"fsync": "off"}).URL()
	t.Run("of all", func(t *testing.T) {
		to := newDatabase(t, server, "late")
		use.run("psql", "--quiet", "--set", "ON_ERROR_STOP=1", "--file", late, to)
		p := serveProcess(t, "--database-url", to)
		now := restored(t, p, known)
		for _, epoch := range []domain.Position{known.epoch, now, 0} {
			got, err := page(t, p, epoch, "15")
			require.NoError(t, err)
			require.Equal(t, now, got.Epoch)
			require.EqualValues(t, 15, got.End)
		}
		whole(t, p)
		require.Equal(t, stats, caught(t, p, since))
		goesOn(t, p, to, known)
		p.Leat("publish", "flow", "3")
		_, err := page(t, p, known.epoch, "15")
		require.NoError(t, err, "it had all that was before")
		problem := changed(t, second(page(t, p, known.epoch, "16")))
		require.Equal(t, &api.StreamPosition{Epoch: now, Offset: 15}, problem.Resume)
		whole(t, p)
	})
	t.Run("of less than readers had", func(t *testing.T) {
		to := newDatabase(t, server, "early")
		use.run("pg_restore", "--no-owner", "--exit-on-error", "--dbname", to, early)
		p := serveProcess(t, "--database-url", to)
		now := restored(t, p, known)
		p.Exits(exitOK, strings.Repeat("{\"payload\":3}\n", 10), "publish", "flow", "--ndjson") // new messages reuse the offsets of the 5 that the restore lost
		for _, from := range []string{"11", "15"} {
			problem := changed(t, second(page(t, p, known.epoch, from)))
			require.Equal(t, &api.StreamPosition{Epoch: now, Offset: 10}, problem.Resume)
		}
		got, err := page(t, p, known.epoch, "10")
		require.NoError(t, err)
		require.Len(t, got.Messages, 10)

		c, err := client.New(p.URL, client.Options{})
		require.NoError(t, err)
		defer c.Close()
		none := func(context.Context, client.Message) error { return nil }
		err = c.Subscribe(t.Context(), "flow", client.SubscribeConfig{From: "15", Epoch: known.epoch}, none)
		require.NotNil(t, changed(t, err).Resume)
		err = c.Subscribe(t.Context(), "flow", client.SubscribeConfig{Point: "billing", Epoch: known.epoch}, none)
		require.NotNil(t, changed(t, err).Resume)
		require.Contains(t, p.Exits(exitFailed, "", "tail", "flow", "--from", "12", "--epoch", known.epoch.String()).Errs, "epoch_changed")
		require.Contains(t, p.Exits(exitFailed, "", "point", "commit", "flow", "billing", "10", "--epoch", known.epoch.String()).Errs, "epoch_changed")
		p.Leat("point", "commit", "flow", "billing", "9", "--epoch", known.epoch.String())
		p.Leat("point", "commit", "flow", "billing", "10", "--epoch", now.String())
		goesOn(t, p, to, known)
		whole(t, p)

		require.Zero(t, p.Stop(syscall.SIGTERM)) // the broker notices the restore only once
		p = serveProcess(t, "--database-url", to)
		require.Nil(t, p.Line(restoredLine))
		require.Equal(t, now, clitest.Value[api.Channel](p, "channel", "show", "flow").Epoch)
		require.Len(t, strings.Split(strings.TrimSpace(p.Leat("log", "--kind", "log.restored")), "\n"), 1)
	})
}

// restored checks that a broker has noticed and logged the restore of its database. It
// returns the new epoch of the stream.
func restored(t *testing.T, p *process, known past) domain.Position {
	t.Helper()
	require.NotNil(t, p.Line(restoredLine))
	status := clitest.Value[api.Status](p, "status")
	require.NotNil(t, status.Restored)
	require.Greater(t, status.Restored.Position, known.last, "positions go on")
	require.Contains(t, p.Leat("status"), "this database is another one than before")
	now := clitest.Value[api.Channel](p, "channel", "show", "flow").Epoch
	require.Greater(t, now, known.epoch)
	point := clitest.Value[api.Point](p, "point", "show", "flow", "billing")
	require.Equal(t, now, point.Epoch)
	require.EqualValues(t, 5, point.Next)
	require.Len(t, clitest.Value[api.Point](p, "point", "show", "flow", "group").Partitions, 4)
	return now
}

// whole verifies the queue tables and the hash chain against the log.
func whole(t *testing.T, p *process) {
	t.Helper()
	p.Leat("verify")
	require.NotContains(t, p.Leat("verify", "--chain"), "differ")
	p.Leat("rebuild")
	p.Leat("verify")
}

// caught returns the statistics of the queue after they have processed the whole log.
func caught(t *testing.T, p *process, since string) (counts string) {
	t.Helper()
	end := clitest.Value[api.Status](p, "status").LastPosition
	c, err := client.New(p.URL, client.Options{})
	require.NoError(t, err)
	defer c.Close()
	require.Eventually(t, func() bool {
		for _, projection := range clitest.Value[api.Status](p, "status").Projections {
			if projection.Position < end {
				return false
			}
		}
		return true
	}, timeout, inBetween)
	return p.Leat("stats", "jobs", "--since", since)
}

// goesOn checks that each kind of restored data is still usable, for example by acking an old receipt, resuming a
// republish and closing a circuit.
func goesOn(t *testing.T, p *process, address string, known past) {
	t.Helper()
	p.Leat("ack", "jobs", known.receipt)
	sent := clitest.Value[api.PublishResult](p, "publish", "jobs", "new")
	require.Greater(t, domain.Position(sent.Messages[0].MessageID), known.last)
	republish := clitest.Value[api.RepublishPage](p, "republish", "list").Republishes[0]
	require.Zero(t, republish.Messages)
	p.Leat("republish", "resume", republish.ID.String())
	require.EqualValues(t, 11, clitest.Value[api.RepublishPage](p, "republish", "list").Republishes[0].Messages)
	p.Leat("circuit", "close", "strict", "k", "--recover")
	require.Equal(t, "bad", string(deliver(p, "strict").Bytes()))
	require.Contains(t, p.Leat("dead-letters", "list", "jobs"), "rejected")

	pool, err := dbtest.Connect(t.Context(), address)
	require.NoError(t, err)
	defer pool.Close()
	_, err = pool.Exec(t.Context(), writeRows)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		relay := clitest.Value[api.Relay](p, "relay", "show", "orders")
		return relay.Moved == 6 && relay.Lag == 0 && relay.RestoredAt != nil
	}, timeout, inBetween)
	require.EqualValues(t, 6, clitest.Value[api.Channel](p, "channel", "show", "relayed").Counts.Ready)
}

func second[A, B any](_ A, b B) B { return b }
