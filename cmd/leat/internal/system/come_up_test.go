//go:build unix

package system

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/migrations/pgserver"
)

const (
	restoresPage = "../../../../docs/reference/restores.md"
	postgresPage = "../../../../docs/reference/postgresql.md"
)

// Each way in which a server comes up has the consequences that the manual's table gives, first under a broker that keeps
// running and then without one. Wherever there is a trace, no message ID is used twice, and no reader or mirror skips a message.
func TestWaysToComeUp(t *testing.T) {
	t.Parallel()
	_, table, _ := strings.Cut(clitest.ReadFile(t, restoresPage), "| The server comes up by |")
	table, _, _ = strings.Cut(table, "\n\n")
	rows := regexp.MustCompile(`(?m)^\| (.+) \| (.+) \| (.+) \|$`).FindAllStringSubmatch(table, -1)
	require.Len(t, rows, len(waysToComeUp))
	full := dbtest.Rounds(0, 1) == 1
	for _, row := range rows {
		way, known := waysToComeUp[row[1]]
		require.True(t, known, row[1])
		if way.slow && !full {
			continue
		}
		t.Run(way.name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, way)
			if full || !way.slowWatched {
				s.round(way, true, row[2])
			}
			s.round(way, false, row[3])
		})
	}
}

// site is a broker without superuser rights, which reaches its current server at a fixed endpoint. The stream "s" loses
// messages in a restore. The stream "mirrored" is copied to Kafka.
type site struct {
	*testing.T
	broker   *process
	server   *pgserver.Server
	settings map[string]string
	endpoint *dbtest.Proxy
	kafka    *kafkaTopic

	keepsRunning bool
	mirrored     []string         // all that was published to the mirrored stream
	lastID       domain.MessageID // the highest that was given out
	end          domain.Offset    // of the stream "s"
	lost         bool             // this round has lost the last message of "s"
	overwritten  bool             // an SQL caller has given that message's offset to another one
}

func newSite(t *testing.T, way wayToComeUp) *site {
	t.Helper()
	s := &site{T: t, kafka: newKafkaTopic(t, 1), settings: map[string]string{
		"fsync": "off", "autovacuum": "off", "shared_buffers": "16MB", "wal_retrieve_retry_interval": "20ms", "leat.embedded": "off", "leat.same_disk": "off",
	}}
	if way.configure != nil {
		way.configure(s.settings)
	}
	s.server = s.newServer()
	if way.hidesFiles {
		s.sql(`alter function leat_core.server_files owner to team`)
	}
	network, address := addressOf(t, s.server)
	s.endpoint = dbtest.NewProxy(t, network, address)
	s.serve()
	s.broker.Leat("channel", "declare", "s", "--kind", "stream")
	s.broker.Leat("channel", "declare", "mirrored", "--kind", "stream")
	s.broker.Leat("mirror", "declare", "copy", "--stream", "mirrored", "--to", s.kafka.url())
	s.mirror()
	return s
}

func (s *site) newServer() *pgserver.Server {
	server := dbtest.Cluster(s.T, s.settings)
	clitest.InDatabase(s, server.URL(), `create role team login replication in role leat_broker, pg_read_all_stats`)
	return server
}

func (s *site) url() string {
	return dbtest.SmallPool("postgres://team@" + s.endpoint.Addr() + "/leat?sslmode=disable")
}

func (s *site) serve() { s.broker = clitest.Serve(s.T, "--database-url", s.url(), "--tail", "notify") }

func (s *site) sql(statements string) string {
	return clitest.InDatabase(s, s.server.URL(), statements)
}

// call repeats a command until the broker has reached its database again.
func (s *site) call(args ...string) []byte {
	s.Helper()
	var got clitest.Result
	require.Eventually(s, func() bool {
		got = command(s.Context(), "", s.broker.Args(append(args, "-o", "json")...)...)
		return got.Code == exitOK
	}, timeout, inBetween, "%v", sight(func() string { return got.Errs + s.broker.Log() }))
	return []byte(got.Out)
}

func (s *site) publish(stream, payload string) domain.MessageID {
	id := clitest.Decode[api.PublishResult](s, s.call("publish", stream, payload, "--dedup-id", payload)).Messages[0].MessageID
	s.lastID = max(s.lastID, id)
	return id
}

func (s *site) append(payload string) domain.MessageID {
	s.end++
	return s.publish("s", fmt.Sprint(payload, "-", s.lastID))
}

// mirror publishes a message to the mirrored stream, and waits until Kafka has it.
func (s *site) mirror() {
	s.publishMirrored()
	s.awaitMirror()
}

func (s *site) publishMirrored() {
	s.mirrored = append(s.mirrored, fmt.Sprint(len(s.mirrored)))
	s.publish("mirrored", s.mirrored[len(s.mirrored)-1])
}

func (s *site) awaitMirror() {
	s.Helper()
	require.Eventually(s, func() bool { return len(s.kafka.records()) >= len(s.mirrored) }, timeout, 5*inBetween,
		"%v", sight(func() string { return s.broker.Log() }))
	var copied []string
	for _, r := range s.kafka.records() {
		copied = append(copied, string(r.Value))
	}
	require.Equal(s, s.mirrored, copied)
}

// lose publishes a message that the backup lacks.
func (s *site) lose() {
	s.append("lost")
	s.lost = true
}

// leave takes the database away from the broker, or stops the broker. It has looked at the database just before, as it does
// every second and for each new connection.
func (s *site) leave() {
	s.endpoint.Cut()
	s.call("channel", "declare", "s", "--kind", "stream") // needs a new connection, unlike a cached response
	if !s.keepsRunning {
		require.Equal(s, exitOK, s.broker.Interrupt())
	}
	s.endpoint.PointAt("unix", s.server.DataDir()+"/nothing")
	s.endpoint.Cut()
}

func (s *site) read(epoch domain.Position, from domain.Offset) (api.StreamPage, error) {
	c, err := client.New(s.broker.URL, client.Options{})
	require.NoError(s, err)
	defer c.Close()
	return c.ReadStream(s.Context(), "s", client.StreamFilter{From: from.String(), Epoch: epoch})
}

// round brings the server up in one way, and compares the consequences with a cell of the table.
func (s *site) round(way wayToComeUp, keepsRunning bool, cell string) {
	s.keepsRunning, s.lost, s.overwritten = keepsRunning, false, false
	s.append("kept")
	kept, before := s.end, clitest.Decode[api.Status](s, s.call("status"))
	first, err := s.read(0, 0)
	require.NoError(s, err)

	way.run(s)
	s.endpoint.PointAt(addressOf(s.T, s.server))
	if !keepsRunning {
		s.serve()
	}
	if way.mirrorDecides && !keepsRunning {
		s.awaitTakeoverNotice()
	}
	highest, end := s.lastID, s.end
	if s.lost && !s.overwritten {
		s.end--
	}
	id := s.append("new")
	page, err := s.read(first.Epoch, kept)
	require.NoError(s, err, "a reader that has lost nothing continues")
	require.Len(s, page.Messages, int(s.end-kept))
	after := clitest.Decode[api.Status](s, s.call("status"))

	var seen []string
	for word, is := range [...]bool{
		id > highest+1e6, page.Epoch != first.Epoch,
		after.Restored != nil && after.Restored.Position > before.LastPosition, after.Copy.NeedsTakeover,
	} {
		if is {
			seen = append(seen, [...]string{"jump", "epoch", "reported", "takeover"}[word])
		}
	}
	if _, err := s.read(first.Epoch, end); s.lost && err == nil {
		seen = append(seen, "**no trace**")
	} else if s.lost {
		require.Equal(s, end-1, changed(s.T, err).Resume.Offset)
		require.Greater(s, id, highest)
	} else if len(seen) == 0 {
		seen = append(seen, "nothing")
	}
	require.Equal(s, cell, strings.Join(seen, ", "), "the broker kept running: %v", keepsRunning)

	s.publishMirrored()
	if after.Copy.NeedsTakeover {
		s.awaitTakeoverNotice()
		require.Len(s, s.kafka.records(), len(s.mirrored)-1, "a copy writes nothing")
		s.broker.Leat("archive", "--takeover")
	}
	s.awaitMirror()
	require.False(s, clitest.Decode[api.Status](s, s.call("status")).Copy.NeedsTakeover)
	s.broker.Leat("verify")
}

func (s *site) awaitTakeoverNotice() {
	s.Helper()
	require.Eventually(s, func() bool {
		return strings.Contains(clitest.Decode[api.Mirror](s, s.call("mirror", "show", "copy")).Failure, "leat archive --takeover")
	}, timeout, 5*inBetween)
}
