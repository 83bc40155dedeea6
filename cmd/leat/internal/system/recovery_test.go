//go:build unix

package system

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

// snapshot copies a server's files. setBack replaces the server by the copy, on a new timeline, as a point-in-time
// recovery does.
func snapshot(t *testing.T, server *pgserver.Server) (setBack func()) {
	t.Helper()
	data, saved := filepath.Join(server.DataDir(), "pgdata"), filepath.Join(server.DataDir(), "saved")
	server.Kill()
	require.NoError(t, exec.Command("cp", "-a", data, saved).Run())
	require.NoError(t, server.Restart(t.Context()))
	return func() {
		server.Kill()
		require.NoError(t, os.RemoveAll(data))
		require.NoError(t, os.Rename(saved, data))
		require.NoError(t, os.WriteFile(filepath.Join(data, "recovery.signal"), nil, 0o644))
		require.NoError(t, server.Restart(t.Context()))
	}
}

// subscriber collects what a subscription gets, and the error that ends it.
type subscriber struct {
	follower
	ended chan error
}

func subscribeTo(t *testing.T, c *client.Client, stream string, config client.SubscribeConfig) *subscriber {
	t.Helper()
	s := &subscriber{ended: make(chan error, 1)}
	config.From = "earliest"
	go func() {
		defer close(s.ended)
		s.ended <- c.Subscribe(t.Context(), stream, config, func(ctx context.Context, m client.Message) error {
			if int(m.Offset) < s.count() && config.Point != "" {
				return nil // a redelivery, because the commit was lost
			}
			return s.read(ctx, m)
		})
	}()
	t.Cleanup(func() { t.Log("subscription ended:", <-s.ended) })
	return s
}

func (s *subscriber) await(t *testing.T, n int) {
	t.Helper()
	require.Eventually(t, func() bool { return s.count() == n || len(s.ended) > 0 }, timeout, inBetween)
	if len(s.ended) > 0 {
		require.NoError(t, <-s.ended)
	}
}

func (s *subscriber) end(t *testing.T) error {
	t.Helper()
	require.Eventually(t, func() bool { return len(s.ended) > 0 }, timeout, inBetween)
	return <-s.ended
}

// The database is recovered to an earlier state while the broker runs. Subscribers that had read messages which are now
// lost get an error, and all others continue.
func TestRecoveryUnderRunningBroker(t *testing.T) {
	t.Parallel()
	server := dbtest.Cluster(t, map[string]string{"fsync": "off", "restore_command": "false"})
	p := serveProcess(t, "--database-url", server.URL())
	c, err := client.New(p.URL, client.Options{})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	publish := func(stream, payload string) {
		require.Eventually(t, func() bool {
			_, err := c.PublishBatch(t.Context(), stream, client.Batch{Messages: []api.Message{{Payload: []byte(payload), DedupID: payload}}})
			return err == nil
		}, timeout, inBetween)
	}
	var intact, ahead []*subscriber
	for stream, list := range map[string]*[]*subscriber{"calm": &intact, "flow": &ahead} {
		p.Leat("channel", "declare", stream, "--kind", "stream")
		publish(stream, "1")
		for _, config := range []client.SubscribeConfig{{}, {Point: "one"}, {Point: "group", Partitions: 2}} {
			s := subscribeTo(t, c, stream, config)
			s.await(t, 1)
			*list = append(*list, s)
		}
	}
	kafka := newKafkaTopic(t, 1)
	p.Leat("mirror", "declare", "copy", "--stream", "flow", "--to", kafka.url())
	mirror := mirroring{Process: p, end: 2}
	setBack := snapshot(t, server)
	publish("flow", "2")
	for _, s := range ahead {
		s.await(t, 2)
	}
	mirror.caughtUp()
	last := clitest.Value[api.Status](p, "status").LastPosition

	setBack()
	publish("flow", "3")
	publish("calm", "3")
	for _, s := range ahead {
		require.EqualValues(t, 1, changed(t, s.end(t)).Resume.Offset)
	}
	for _, s := range intact {
		s.await(t, 2)
	}
	require.Len(t, mirror.records(kafka), 3, "the mirror has the lost message and its successor")
	for _, channel := range []string{"", "flow"} {
		var kinds []string
		for e, err := range c.StreamEvents(t.Context(), client.EventsFilter{From: last + 1, Channel: channel, Follow: true}) {
			require.NoError(t, err)
			if kinds = append(kinds, e.Kind); string(e.Payload) == "3" {
				break
			}
		}
		require.Equal(t, "log.restored", kinds[0], "channel %q", channel)
	}
	require.Equal(t, 1, strings.Count(p.Leat("log", "--kind", "log.restored"), "\n"))
}

// Commands that scan the log cope with the huge gap in positions that restoring an old backup leaves.
func TestSkippedPositions(t *testing.T) {
	t.Parallel()
	pool, address := dbtest.NewURL(t)
	p := serveProcess(t, "--database-url", address)
	p.Leat("channel", "declare", "jobs")
	p.Leat("channel", "declare", "again")
	first := clitest.Value[api.PublishResult](p, "publish", "jobs", "needle", "--key", "k").Messages[0].MessageID
	_, err := pool.Exec(t.Context(), `select leat_core.skip_positions(1e14::bigint)`)
	require.NoError(t, err)
	require.Greater(t, clitest.Value[api.PublishResult](p, "publish", "jobs", "needle", "--key", "k").Messages[0].MessageID, first+1e14)
	p.Leat("ack", "jobs", deliver(p, "jobs").Receipt)
	require.Contains(t, p.Leat("trace", first.String()), "acked")
	p.Leat("log", "seal")
	archive := t.TempDir()
	p.Leat("archive", "--to", archive)
	require.Equal(t, 2, strings.Count(p.Leat("log", "--archive", archive), "message.published"))
	p.Leat("republish", "start", "jobs", "again")
	require.EqualValues(t, 2, clitest.Value[api.Channel](p, "channel", "show", "again").Counts.Ready)
	p.Leat("erase", "--key", "k", "--yes")
	require.NotContains(t, p.Leat("log"), "needle")
	whole(t, p)
}
