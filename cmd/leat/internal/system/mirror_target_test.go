//go:build unix

package system

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/migrations/dbtest"
)

// mirroring is a broker whose mirror "copy" copies the stream "s". Each payload begins with its offset.
type mirroring struct {
	*clitest.Process
	pool             *pgxpool.Pool
	database, target string
	end              int64
}

func newMirroring(t *testing.T, target string) *mirroring {
	t.Helper()
	pool, database := dbtest.NewURL(t)
	m := &mirroring{Process: serveProcess(t, "--database-url", database, "--projections=false"), pool: pool, database: database, target: target}
	m.Leat("channel", "declare", "s", "--kind", "stream")
	return m
}

func (m *mirroring) sql(sql string, args ...any) {
	m.T.Helper()
	_, err := m.pool.Exec(m.T.Context(), sql, args...)
	require.NoError(m.T, err)
}

func (m *mirroring) publish(n int) {
	for range n {
		m.sql(`select leat.publish('s', $1::text, $2::text)`, fmt.Sprint(m.end, " ", rand.Text()), fmt.Sprint(m.end))
		m.end++
	}
}

func (m *mirroring) declare(flags ...string) {
	m.Leat(append([]string{"mirror", "declare", "copy", "--stream", "s", "--to", m.target}, flags...)...)
}

// suspend stops the mirror and waits until its worker has exited. To detect that, it redeclares the mirror with a bad
// target and waits for the replacement worker to fail.
func (m *mirroring) suspend() {
	m.Leat("mirror", "stop", "copy")
	m.Leat("mirror", "declare", "copy", "--log", "--to", strings.Replace(m.target, "://", "://user:LEAT_MIRROR_UNSET@", 1))
	m.fails("LEAT_MIRROR_UNSET")
	m.Leat("mirror", "stop", "copy")
}

func (m *mirroring) until(done func(api.Mirror) bool) {
	m.T.Helper()
	require.Eventually(m.T, func() bool { return done(clitest.Value[api.Mirror](m.Process, "mirror", "show", "copy")) },
		timeout, inBetween, sight(func() string { return m.Leat("mirror", "list") }))
}

func (m *mirroring) caughtUp() {
	m.T.Helper()
	m.until(func(s api.Mirror) bool { return s.Next == m.end && s.Failure == "" })
}

func (m *mirroring) fails(why string) {
	m.T.Helper()
	m.until(func(s api.Mirror) bool { return strings.Contains(s.Failure, why) })
}

func numbers(from, to int) (list []string) {
	for i := from; i < to; i++ {
		list = append(list, fmt.Sprint(i))
	}
	return list
}

func TestNATSTargetLosesMessages(t *testing.T) {
	t.Parallel()
	server := startNATS(t, 1)
	server.start(0)
	m := newMirroring(t, "nats://"+server.hosts()+"/COPY")
	copies := func() (list []string) {
		m.caughtUp()
		for _, message := range server.messages("COPY") {
			list = append(list, strings.Fields(string(message.Data))[0])
		}
		return list
	}
	restart := func(between func() error) {
		require.NoError(t, server.running[0].Process.Signal(os.Interrupt))
		_ = server.running[0].Wait()
		require.NoError(t, between())
		server.start(0)
	}
	m.publish(2)
	m.declare()
	m.caughtUp()
	synced := t.TempDir()
	restart(func() error { return os.CopyFS(synced+"/0", os.DirFS(server.dir+"/0")) })
	m.publish(2)
	m.caughtUp()
	restart(func() error { server.dir = synced; return nil })
	m.publish(1)
	require.Equal(t, numbers(0, 5), copies(), "a lost tail is sent again")

	js, conn := server.connect()
	defer conn.Close()
	stream, err := js.Stream(t.Context(), "COPY")
	require.NoError(t, err)
	purge := func() {
		m.suspend()
		require.NoError(t, stream.Purge(t.Context()))
	}
	purge()
	m.sql(`update leat.mirror_checkpoints set next = next - 2, ends[1] = ends[1] - 2`) // rewind the mirror's saved progress, as after a broker crash
	m.publish(1)
	m.declare()
	require.Equal(t, numbers(5, 6), copies(), "copies that are gone are not repeated")

	purge()
	m.sql(`delete from leat.mirror_checkpoints`)
	m.declare()
	m.fails("--from earliest")
	m.Leat("mirror", "stop", "copy")
	m.declare("--from", "earliest")
	require.Equal(t, numbers(0, 6), copies(), "a refill passes the duplicate window")
}

// Sequence numbers used by NATS or another publisher do not count as mirrored messages, so the mirror skips nothing.
func TestNATSTargetHasOtherMessages(t *testing.T) {
	t.Parallel()
	server := startNATS(t, 1)
	server.start(0)
	m := newMirroring(t, "nats://"+server.hosts()+"/COPY")
	m.declare()
	m.publish(1)
	m.caughtUp()
	js, conn := server.connect()
	defer conn.Close()
	stream, err := js.Stream(t.Context(), "COPY")
	require.NoError(t, err)
	publish := func(n int64) { // publishes n messages in one batch
		m.sql(`select leat.publish_batch('s', array_agg(convert_to(i::text, 'UTF8') order by i)) from generate_series($1::bigint, $2) i`, m.end, m.end+n-1)
		m.end += n
	}
	mark := func(header nats.Header) { // writes three unrelated messages; with a nil header, deletes them again
		for range 3 {
			ack, err := js.PublishMsg(t.Context(), &nats.Msg{Subject: "COPY.other", Header: header})
			if require.NoError(t, err); header == nil {
				require.NoError(t, stream.DeleteMsg(t.Context(), ack.Sequence))
			}
		}
	}
	copies := func() (list []string) {
		m.caughtUp()
		for _, message := range server.messages("COPY") {
			if words := strings.Fields(string(message.Data)); len(words) > 0 {
				list = append(list, words[0])
			}
		}
		return list
	}
	marker := nats.Header{"Nats-Marker-Reason": {"MaxAge"}}
	for _, header := range []nats.Header{nil, marker} {
		mark(header)
		publish(5)
		m.caughtUp()
		m.suspend()
		mark(header)
		publish(5)
		m.declare()
		require.Equal(t, numbers(0, int(m.end)), copies(), "after messages with the header %v", header)
	}

	m.Stop(syscall.SIGTERM)
	mark(marker)
	publish(2)
	m.sql(`update leat.mirrors set next = next + 2`) // simulate NATS losing two mirrored messages and reusing their sequence numbers
	m.sql(`update leat.mirror_checkpoints set next = next + 2, ends[1] = ends[1] + 2`)
	m.Process = serveProcess(t, "--database-url", m.database, "--projections=false")
	publish(1)
	require.Equal(t, numbers(0, int(m.end)), copies(), "markers do not hide a lost tail")

	// Another publisher writes to the NATS stream as soon as the mirror starts a batch. NATS rejects the rest of that
	// batch, so order is preserved.
	stranger, err := conn.Subscribe("COPY", func(*nats.Msg) { _ = conn.PublishMsg(&nats.Msg{Subject: "COPY.other", Header: marker}) })
	require.NoError(t, err)
	require.NoError(t, stranger.AutoUnsubscribe(3))
	require.NoError(t, conn.Flush())
	publish(1500)
	require.Equal(t, numbers(0, int(m.end)), copies())

	// If another publisher takes a mirrored message's sequence number, a replicated NATS stream still accepts the
	// messages after it. Simulate a broker that stopped before it noticed the gap.
	m.Stop(syscall.SIGTERM)
	last, err := stream.GetLastMsgForSubject(t.Context(), "COPY")
	require.NoError(t, err)
	epoch, _, _ := strings.Cut(last.Header.Get("Leat-Position"), ":")
	publish(4)
	batch := numbers(int(m.end)-4, int(m.end))
	for i, offset := range batch {
		position := []string{epoch + ":" + offset}
		message := &nats.Msg{Subject: "COPY", Data: []byte(offset), Header: nats.Header{"Leat-Position": position, "Nats-Msg-Id": position}}
		if i == 1 {
			message = &nats.Msg{Subject: "COPY.other"}
		}
		_, err := js.PublishMsg(t.Context(), message)
		require.NoError(t, err)
	}
	m.Process = serveProcess(t, "--database-url", m.database, "--projections=false")
	require.Equal(t, slices.Concat(batch[:1], batch[2:], batch[1:]), copies()[m.end-4:], "the batch is sent again from its gap")
}

// A mirror must cope with the delete markers that NATS itself writes to the target stream when a subject's last message
// expires.
func TestNATSWritesMarkers(t *testing.T) {
	t.Parallel()
	server := startNATS(t, 1)
	server.start(0)
	m := newMirroring(t, "nats://"+server.hosts()+"/COPY")
	js, conn := server.connect()
	defer conn.Close()
	config := jetstream.StreamConfig{Name: "COPY", Subjects: []string{"COPY.>"}, MaxAge: time.Second, SubjectDeleteMarkerTTL: time.Second}
	stream, err := js.CreateStream(t.Context(), config)
	require.NoError(t, err)
	m.publish(3)
	m.declare()
	m.caughtUp()
	require.Eventually(t, func() bool {
		info, err := stream.Info(t.Context())
		return err == nil && info.State.LastSeq >= 6 && info.State.Msgs == 0
	}, timeout, inBetween, "three copies and their markers have expired")
	config.MaxAge = time.Hour
	_, err = js.UpdateStream(t.Context(), config)
	require.NoError(t, err)
	m.publish(5)
	m.caughtUp()
	require.Len(t, server.messages("COPY"), 5)
}

func startKafka(t *testing.T, partitions int32) (*kafkaTopic, *mirroring) {
	t.Helper()
	kafka := newKafkaTopic(t, partitions)
	return kafka, newMirroring(t, kafka.url())
}

// records returns the keys in the topic, once the mirror has caught up.
func (m *mirroring) records(kafka *kafkaTopic) (list []string) {
	m.T.Helper()
	m.caughtUp()
	for _, r := range kafka.records() {
		list = append(list, string(r.Key))
	}
	return list
}

func TestKafkaTargetLosesMessages(t *testing.T) {
	t.Parallel()
	kafka, m := startKafka(t, 3)
	m.publish(10)
	m.declare()
	m.caughtUp()

	m.suspend()
	m.sql(`delete from leat.mirror_checkpoints`)
	deleted, err := (&kmsg.DeleteGroupsRequest{Groups: []string{"leat-mirror-" + kafka.name}}).RequestWith(t.Context(), kafka.client)
	require.NoError(t, err)
	require.Zero(t, deleted.Groups[0].ErrorCode)
	m.publish(2)
	m.declare()
	require.ElementsMatch(t, numbers(0, 12), m.records(kafka), "the topic replaces an expired group offset")

	for _, c := range []struct {
		flags []string
		first int
	}{{nil, 12}, {[]string{"--from", "earliest"}, 0}} {
		m.suspend()
		kafka.purge()
		m.publish(1)
		m.declare(c.flags...)
		require.ElementsMatch(t, numbers(c.first, int(m.end)), m.records(kafka), "purged, and declared with %v", c.flags)
	}

	m.Stop(syscall.SIGTERM)
	m.sql(`update leat.mirror_checkpoints set ends[2] = ends[2] + 5`) // simulate the truncation of a Kafka partition
	m.Process = serveProcess(t, "--database-url", m.database)
	m.fails("lost confirmed messages")
	kafka.remove()
	kafka.create(1)
	m.publish(1)
	require.Equal(t, numbers(0, int(m.end)), m.records(kafka), "a new topic is refilled")
}

// What another source has left at a target is not a message that the log has lost.
func TestTargetOfAnotherSourceShowsNoRestore(t *testing.T) {
	t.Parallel()
	kafka, m := startKafka(t, 1)
	m.publish(1) // no event has its offset, 0, as its position
	m.declare()
	m.caughtUp()
	m.suspend()
	m.Leat("mirror", "declare", "copy", "--log", "--to", m.target)
	m.sql(`select leat.publish('s', 'an event to copy')`)
	m.until(func(s api.Mirror) bool { return len(kafka.records()) > 1 || strings.Contains(s.Failure, "takeover") })
	require.Nil(t, clitest.Value[api.Status](m.Process, "status").Restored)
}

// A copy of the database writes only to targets that it has begun itself, until it takes over.
func TestMirrorsOfACopy(t *testing.T) {
	t.Parallel()
	hosts := fakeKafka(t).ListenAddrs()
	production, own := kafkaTopicAt(t, hosts, 1), kafkaTopicAt(t, hosts, 1)
	m := newMirroring(t, production.url())
	m.declare()
	m.publish(1)
	m.caughtUp()

	m.Stop(syscall.SIGTERM)
	m.sql(`update leat.home set cluster = 0`) // the manual's alternative to --copy
	m.Process = serveProcess(t, "--database-url", m.database)
	m.publish(1)
	m.fails("leat archive --takeover")
	require.Contains(t, m.Leat("status"), "wait for a takeover")
	require.Regexp(t, `mirror copy has stopped: .* Fix: leat archive --takeover`, command(t.Context(), "", "doctor", "--database-url", m.database).Out)
	for _, forget := range []string{"select", "delete from leat.mirror_checkpoints"} { // an archive has no checkpoints
		m.Leat("mirror", "stop", "copy")
		m.sql(forget)
		m.declare()
		m.fails("leat archive --takeover")
	}
	require.Len(t, production.records(), 1)

	m.target = own.url()
	m.declare("--from", "earliest")
	require.Equal(t, numbers(0, 2), m.records(own))

	m.Leat("mirror", "stop", "copy")
	m.target = production.url()
	m.declare()
	m.fails("leat archive --takeover")
	m.Leat("archive", "--takeover")
	require.Equal(t, numbers(0, 2), m.records(production))
}

// A database that an earlier release has restored is production by now, so the upgrade leaves its mirrors running.
func TestUpgradeKeepsMirrorsOfARestoredDatabase(t *testing.T) {
	t.Parallel()
	program := filepath.Join(releaseFolder(t, "1.4.0"), "leat")
	pool, kafka := dbtest.NewEmpty(t), newKafkaTopic(t, 1)
	old := serveRelease(t, program, "--database-url", dbtest.URL(pool))
	old.cli("channel", "declare", "s", "--kind", "stream")
	old.cli("mirror", "declare", "copy", "--stream", "s", "--to", kafka.url())
	m := &mirroring{Process: old.Process, pool: pool}
	m.sql(`update leat.home set cluster = 0; select leat_core.notice_restore(true)`)
	m.publish(1)
	m.caughtUp()
	old.Stop(os.Interrupt)

	m.Process = serveProcess(t, "--database-url", dbtest.URL(pool))
	m.publish(1)
	require.Equal(t, numbers(0, 2), m.records(kafka))
	which := clitest.Value[api.Status](m.Process, "status").Copy
	require.NotZero(t, which.Position)
	require.False(t, which.NeedsTakeover)
}

func TestKafkaLimitsBatches(t *testing.T) {
	t.Parallel()
	kafka := fakeKafka(t)
	copies := kafkaTopicAt(t, kafka.ListenAddrs(), 1)
	m := newMirroring(t, copies.url())
	var rejected atomic.Bool
	kafka.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		kafka.KeepControl()
		topic := r.(*kmsg.ProduceRequest).Topics[0]
		if len(topic.Partitions[0].Records) < 1000 {
			return nil, nil, false
		}
		rejected.Store(true)
		response := r.ResponseKind().(*kmsg.ProduceResponse)
		response.Topics = []kmsg.ProduceResponseTopic{{
			Topic: topic.Topic, TopicID: topic.TopicID, Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: kerr.MessageTooLarge.Code}},
		}}
		return response, nil, true
	})
	m.publish(60)
	m.declare()
	require.Equal(t, numbers(0, 60), m.records(copies))
	require.True(t, rejected.Load())
}

// Replication points and mirrors report the messages that retention dropped before they were read.
func TestLostToRetention(t *testing.T) {
	t.Parallel()
	kafka, m := startKafka(t, 1)
	m.Leat("point", "create", "s", "slow", "--from", "earliest")
	m.publish(2)
	m.declare()
	m.caughtUp()
	m.suspend()
	m.publish(4)
	m.Leat("channel", "alter", "s", "--retention-messages", "1")
	require.Eventually(t, func() bool { return clitest.Value[api.Point](m.Process, "point", "show", "s", "slow").Lost == 5 }, timeout, inBetween)
	warns := func(args ...string) { require.Contains(t, m.Exits(exitOK, "", args...).Errs, "before offset 5") }
	warns("mirror", "declare", "copy", "--stream", "s", "--to", m.target)
	require.Equal(t, []string{"0", "1", "5"}, m.records(kafka))
	m.until(func(s api.Mirror) bool { return s.Lost == 3 })
	metrics := string(m.Get("/metrics"))
	require.Contains(t, metrics, `leat_stream_point_lost_messages{point="slow",stream="s"} 5`)
	require.Contains(t, metrics, `leat_mirror_lost_messages{mirror="copy"} 3`)
	doctor := func() string { return command(t.Context(), "", "doctor", "--database-url", m.database).Out }
	require.Equal(t, 2, strings.Count(doctor(), "retention has removed"))

	warns("point", "reset", "s", "slow", "--from", "earliest")
	m.Leat("mirror", "stop", "copy")
	warns("mirror", "declare", "copy", "--stream", "s", "--to", m.target)
	m.caughtUp()
	require.NotContains(t, doctor(), "retention has removed")
}

// A later epoch changes the ID of no message, so NATS recognizes what a mirror sends again after its consumers have taken it.
func TestMirroredIDsOutlastEpochs(t *testing.T) {
	t.Parallel()
	server := startNATS(t, 1)
	server.start(0)
	m := newMirroring(t, "nats://"+server.hosts()+"/COPY")
	js, conn := server.connect()
	defer conn.Close()
	const (
		crash    = `select leat_core.begin_epoch(null, '{}', is_copy => false, restored => false)`
		failover = `select leat_core.begin_epoch(null, '{}', is_copy => false)`
	)
	// ids mirrors a source from its beginning, and returns the ID of each message that was published so far.
	ids := func(name string, source ...string) (list []string) {
		_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{name, name + ".>"}})
		require.NoError(t, err)
		m.Leat(append([]string{"mirror", "declare", name, "--from", "earliest", "--to", "nats://" + server.hosts() + "/" + name}, source...)...)
		require.Eventually(t, func() bool {
			list = nil
			for _, message := range server.messages(name) {
				if kind := message.Header.Get("Leat-Kind"); kind == "" || kind == "message.published" {
					list = append(list, message.Header.Get("Nats-Msg-Id")+" "+message.Header.Get("Leat-Position"))
				}
			}
			return len(list) == int(m.end)
		}, timeout, inBetween)
		m.Leat("mirror", "stop", name)
		return list
	}
	earlier := [2][]string{{}, {}}
	for i, change := range []string{"select", crash, failover, failover} {
		m.sql(change)
		m.publish(1)
		now := [2][]string{ids(fmt.Sprint("s", i), "--stream", "s"), ids(fmt.Sprint("log", i), "--log")}
		kept := [2][]string{now[0][:i], now[1][:i]}
		require.Equal(t, earlier, kept)
		earlier = now
	}

	// resend takes all messages from the target, and begins an epoch while the checkpoint is at the beginning, as a power cut does.
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "COPY", Subjects: []string{"COPY.>"}, Duplicates: time.Hour})
	require.NoError(t, err)
	resend := func() {
		m.caughtUp()
		m.Stop(syscall.SIGTERM)
		require.NoError(t, stream.Purge(t.Context()))
		m.sql(`update leat.mirrors set next = 0; update leat.mirror_checkpoints set next = 0, ends[1] = ends[1] - ` + fmt.Sprint(m.end) + `;` + crash)
		m.publish(1)
		m.Process = serveProcess(t, "--database-url", m.database, "--projections=false")
		m.caughtUp()
		require.Len(t, server.messages("COPY"), 1)
	}
	m.declare("--from", "earliest")
	resend()

	// 1.6.0 sent all messages under the epoch of its checkpoint, which the upgrade notes.
	m.suspend()
	require.NoError(t, js.DeleteStream(t.Context(), "COPY"))
	stream, err = js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "COPY", Subjects: []string{"COPY.>"}, Duplicates: time.Hour})
	require.NoError(t, err)
	m.sql(`update leat.mirror_checkpoints set least_epoch = epoch`)
	m.declare("--from", "earliest")
	m.caughtUp()
	epoch := m.SQL(`select max(epoch) from leat.epochs`)
	require.Equal(t, epoch+":0", server.messages("COPY")[0].Header.Get("Leat-Position"))
	resend()
}
