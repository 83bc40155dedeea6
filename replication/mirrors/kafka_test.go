package mirrors

import (
	"context"
	"crypto/rand"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"leat/eventstore/domain"
)

func fakeKafka(t *testing.T, options ...kfake.Opt) (*kfake.Cluster, Address) {
	t.Helper()
	kafka, err := kfake.NewCluster(append(options, kfake.NumBrokers(1), kfake.SeedTopics(1, "rates"))...)
	require.NoError(t, err)
	t.Cleanup(kafka.Close)
	return kafka, Address{Kafka: true, Hosts: kafka.ListenAddrs(), Name: "rates"}
}

// newTopic creates a topic at the brokers in LEAT_TEST_KAFKA, or else in a simulated cluster, which it returns.
func newTopic(t *testing.T, settings map[string]string) (fake *kfake.Cluster, address Address) {
	t.Helper()
	if hosts := os.Getenv("LEAT_TEST_KAFKA"); hosts != "" {
		address = Address{Kafka: true, Hosts: strings.Split(hosts, ",")}
	} else {
		fake, address = fakeKafka(t)
	}
	address.Name = "leat-test-" + rand.Text()
	client, err := kgo.NewClient(kgo.SeedBrokers(address.Hosts...))
	require.NoError(t, err)
	t.Cleanup(client.Close)
	create := kmsg.NewPtrCreateTopicsRequest()
	create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: address.Name, NumPartitions: 1, ReplicationFactor: -1}}
	for name, value := range settings {
		create.Topics[0].Configs = append(create.Topics[0].Configs, kmsg.CreateTopicsRequestTopicConfig{Name: name, Value: &value})
	}
	created, err := create.RequestWith(t.Context(), client)
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(created.Topics[0].ErrorCode))
	t.Cleanup(func() {
		remove := kmsg.NewPtrDeleteTopicsRequest()
		remove.TopicNames, remove.Topics = []string{address.Name}, []kmsg.DeleteTopicsRequestTopic{{Topic: &address.Name}}
		_, err := remove.RequestWith(context.WithoutCancel(t.Context()), client)
		require.NoError(t, err)
	})
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		topic := &kafkaTarget{client: client, topic: address.Name}
		require.NoError(c, topic.loadTopicMetadata(t.Context()))
		_, err := topic.endOffsets(t.Context())
		require.NoError(c, err)
	}, time.Minute, 50*time.Millisecond, "a real cluster elects the leader afterwards")
	return fake, address
}

// copyTo connects as a worker does, writes a message for each time, and returns the last record of the topic.
func copyTo(ctx context.Context, address Address, times ...time.Time) (*kgo.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	to, err := openKafka(ctx, address)
	if err != nil {
		return nil, err
	}
	defer to.close()
	found, err := to.inspectTail(ctx)
	if err != nil {
		return nil, err
	}
	for _, at := range times {
		if _, err := to.write(ctx, []message{{payload: []byte("1"), time: at}}, found.endOffsets); err != nil {
			return nil, err
		}
	}
	records, err := to.(*kafkaTarget).lastRecords(ctx, []int64{0})
	if err != nil {
		return nil, err
	}
	return records[0], nil
}

func TestKafkaRemembersTheLog(t *testing.T) {
	t.Parallel()
	_, address := newTopic(t, nil)
	to, err := openKafka(t.Context(), address)
	require.NoError(t, err)
	defer to.close()
	found, err := to.inspectTail(t.Context())
	require.NoError(t, err)
	for _, log := range []domain.LogID{"", "0123456789abcdef"} { // an earlier release names no log
		last := message{logID: log, position: domain.StreamPosition{Epoch: 1, Offset: 7}, time: time.Now()}
		_, err = to.write(t.Context(), []message{last}, found.endOffsets)
		require.NoError(t, err)
		found, err = to.inspectTail(t.Context())
		require.NoError(t, err)
		require.Equal(t, []any{&last.position, log}, []any{found.lastPosition, found.logID})

		committed, err := to.(*kafkaTarget).lastCommittedID(t.Context()) // outlasts the records
		require.NoError(t, err)
		position, named, err := parseID(committed)
		require.NoError(t, err)
		require.Equal(t, []any{&last.position, log}, []any{position, named})
	}
}

func TestKafkaLogin(t *testing.T) {
	t.Parallel()
	kafka, address := fakeKafka(t, kfake.EnableSASL(),
		kfake.Superuser("SCRAM-SHA-256", "short", "right"), kfake.Superuser("SCRAM-SHA-512", "long", "right"), kfake.Superuser("PLAIN", "plain", "right"))
	login := func(user, password, mechanism string) error {
		address.User, address.Password, address.Mechanism = user, password, mechanism
		_, err := copyTo(t.Context(), address, time.Now())
		return err
	}
	require.NoError(t, login("short", "right", ""))
	require.NoError(t, login("long", "right", ""))
	require.NoError(t, login("short", "right", "SCRAM-SHA-256"))
	require.NoError(t, login("plain", "right", "PLAIN"))
	require.NotContains(t, login("plain", "right", "").Error(), "PLAIN", "without TLS, the password is not revealed unasked")
	require.Regexp(t, "^log in as short: SCRAM-SHA-512: [^;]*$", login("short", "right", "SCRAM-SHA-512").Error())
	require.Regexp(t, "SCRAM-SHA-512: .*wrong user or password; SCRAM-SHA-256: ", login("short", "wrong", "").Error())
	require.ErrorContains(t, login("", "", ""), "SASL")

	address.resolveAgain = func() (Address, error) { return Address{Password: "right"}, nil }
	require.NoError(t, login("long", "outdated", ""), "each connection asks for the current password")
	require.NoError(t, login("plain", "outdated", "PLAIN"))
	address.resolveAgain = func() (Address, error) { return Address{}, os.ErrNotExist }
	require.NoError(t, login("long", "right", ""), "the password's file is missing")

	kafka.ControlKey(int16(kmsg.SASLAuthenticate), func(r kmsg.Request) (kmsg.Response, error, bool) { // reject a login as a real server does
		kafka.KeepControl()
		response := r.ResponseKind().(*kmsg.SASLAuthenticateResponse)
		response.ErrorCode, response.ErrorMessage = kerr.SaslAuthenticationFailed.Code, new("invalid credentials")
		return response, nil, true
	})
	require.Regexp(t, "SASL_AUTHENTICATION_FAILED.*invalid credentials", login("long", "wrong", "SCRAM-SHA-512").Error())
}

// The ACLs in the manual are enough, and an error names the resource that lacks one.
func TestKafkaACLs(t *testing.T) {
	t.Parallel()
	acls := []kfake.ACL{
		{Resource: kmsg.ACLResourceTypeTransactionalId, Name: "leat-mirror-rates", Operation: kmsg.ACLOperationWrite},
		{Resource: kmsg.ACLResourceTypeGroup, Name: "leat-mirror-rates", Operation: kmsg.ACLOperationRead},
		{Resource: kmsg.ACLResourceTypeTopic, Name: "rates", Operation: kmsg.ACLOperationRead},
		{Resource: kmsg.ACLResourceTypeTopic, Name: "rates", Operation: kmsg.ACLOperationWrite},
	}
	for i := range acls {
		acls[i].Pattern, acls[i].Allow = kmsg.ACLResourcePatternTypeLiteral, true
	}
	errs := []string{"id leat-mirror-rates", "group leat-mirror-rates", "TOPIC_AUTHORIZATION_FAILED", "TOPIC_AUTHORIZATION_FAILED"}
	options := []kfake.Opt{kfake.EnableSASL(), kfake.EnableACLs(), kfake.User("PLAIN", "all", "p", acls...)}
	for i := range acls {
		options = append(options, kfake.User("PLAIN", strings.Repeat("u", i+1), "p", slices.Delete(slices.Clone(acls), i, i+1)...))
	}
	_, address := fakeKafka(t, options...)
	address.Password, address.Mechanism = "p", "PLAIN"
	for i, want := range errs {
		address.User = strings.Repeat("u", i+1)
		_, err := copyTo(t.Context(), address, time.Now())
		require.ErrorContains(t, err, want)
	}
	address.User = "all"
	last, err := copyTo(t.Context(), address, time.Now().Add(-2*kafkaDefaultRetention))
	require.NoError(t, err)
	require.Less(t, time.Since(last.Timestamp), kafkaDefaultRetention, "without DescribeConfigs, the retention is taken to be the default")
}

// The mirror never mixes Kafka's two transaction protocols, even if the server supports both.
func TestKafkaTransactionVersions(t *testing.T) {
	t.Parallel()
	kafka, address := fakeKafka(t)
	var seen sync.Map
	kafka.Control(func(r kmsg.Request) (kmsg.Response, error, bool) {
		seen.Store(kmsg.Key(r.Key()), r.GetVersion())
		return nil, nil, false
	})
	_, err := copyTo(t.Context(), address, time.Now(), time.Now())
	require.NoError(t, err)
	for key, want := range map[kmsg.Key]int16{kmsg.Produce: 11, kmsg.AddPartitionsToTxn: 3, kmsg.AddOffsetsToTxn: 4, kmsg.TxnOffsetCommit: 4, kmsg.EndTxn: 4} {
		version, _ := seen.Load(key)
		require.Equal(t, want, version, key.Name())
	}
}

// A backfill that is older than the topic's retention does not expire on arrival.
func TestKafkaRetention(t *testing.T) {
	t.Parallel()
	for topic, c := range map[string]struct {
		settings map[string]string
		age      time.Duration
		moved    bool
	}{
		"old":       {map[string]string{"retention.ms": "3600000"}, 2 * time.Hour, true},
		"young":     {map[string]string{"retention.ms": "3600000"}, time.Minute, false},
		"unlimited": {map[string]string{"retention.ms": "-1"}, 1000 * time.Hour, false},
		"longest":   {map[string]string{"retention.ms": "9223372036854775807"}, 1000 * time.Hour, false},
		"compacted": {map[string]string{"cleanup.policy": "compact"}, kafkaDefaultRetention - time.Hour, false},
	} {
		fake, address := newTopic(t, c.settings)
		published := time.Now().Add(-c.age).Truncate(time.Millisecond)
		last, err := copyTo(t.Context(), address, published)
		require.NoError(t, err)
		if fake != nil { // a real cluster cannot be told when to apply its retention
			fake.ApplyRetention()
			require.Zero(t, fake.PartitionInfo(address.Name, 0).LogStartOffset, topic)
		}
		require.Equal(t, c.moved, !last.Timestamp.Equal(published), topic)
		if c.moved {
			require.Contains(t, last.Headers, kgo.RecordHeader{Key: "Leat-Published-At", Value: []byte(published.UTC().Format(time.RFC3339Nano))})
		}
	}
}

// The mirror creates a missing topic if the cluster allows it.
func TestKafkaCreatesTopic(t *testing.T) {
	t.Parallel()
	_, address := fakeKafka(t, kfake.AllowAutoTopicCreation(), kfake.DefaultNumPartitions(1))
	address.Name = "new"
	last, err := copyTo(t.Context(), address, time.Now())
	require.NoError(t, err)
	require.Equal(t, "1", string(last.Value))
}

// The size limit is the topic's, also if the mirror may not read it.
func TestKafkaSizeLimit(t *testing.T) {
	t.Parallel()
	_, address := newTopic(t, map[string]string{"max.message.bytes": "3000000"})
	for _, known := range []bool{true, false} {
		to, err := openKafka(t.Context(), address)
		require.NoError(t, err)
		defer to.close()
		require.EqualValues(t, 3_000_000, to.(*kafkaTarget).maxBytes)
		if !known {
			to.(*kafkaTarget).maxBytes = 0
		}
		found, err := to.inspectTail(t.Context())
		require.NoError(t, err)
		payload := make([]byte, 3_100_000)
		_, _ = rand.Read(payload)
		large := message{payload: payload[:2_000_000], time: time.Now()}
		n, err := to.write(t.Context(), []message{large, large}, found.endOffsets)
		require.NoError(t, err)
		require.Equal(t, map[bool]int{true: 2, false: 1}[known], n)
		_, err = to.write(t.Context(), []message{{payload: payload, time: time.Now()}}, found.endOffsets)
		require.ErrorIs(t, err, kerr.MessageTooLarge)
	}
}

// Kafka applies a topic's limit to the compressed batch.
func TestKafkaSmallLimitAdmitsCompressedMessage(t *testing.T) {
	t.Parallel()
	_, address := newTopic(t, map[string]string{"max.message.bytes": "50000"})
	to, err := openKafka(t.Context(), address)
	require.NoError(t, err)
	defer to.close()
	found, err := to.inspectTail(t.Context())
	require.NoError(t, err)
	_, err = to.write(t.Context(), []message{{payload: make([]byte, 200_000), time: time.Now()}}, found.endOffsets)
	require.NoError(t, err)
}

// A write ends with its context, whichever request Kafka leaves unanswered. If Kafka still executes that request, before or
// after the mirror has connected again, consumers get each message once and in order.
func TestKafkaUnansweredWrite(t *testing.T) {
	t.Parallel()
	for _, key := range []kmsg.Key{kmsg.AddPartitionsToTxn, kmsg.Produce, kmsg.AddOffsetsToTxn, kmsg.TxnOffsetCommit, kmsg.EndTxn} {
		for _, executed := range []string{"never", "before", "after"} {
			t.Run(key.Name()+"/"+executed, func(t *testing.T) {
				t.Parallel()
				testUnansweredWrite(t, key, executed)
			})
		}
	}
}

func testUnansweredWrite(t *testing.T, key kmsg.Key, executed string) {
	t.Helper()
	kafka, address := fakeKafka(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	messages := make([]message, 6)
	for i := range messages {
		messages[i] = message{position: domain.StreamPosition{Epoch: 1, Offset: domain.Offset(i)}, payload: []byte(strconv.Itoa(i)), time: time.Now()}
	}
	connect := func() (target, targetTail) {
		to, err := openKafka(ctx, address)
		require.NoError(t, err)
		t.Cleanup(to.close)
		found, err := to.inspectTail(ctx)
		require.NoError(t, err)
		return to, found
	}
	to, found := connect()
	w := worker{batchByteLimit: maxBatchBytes, progress: checkpoint{endOffsets: found.endOffsets}}
	_, err := w.writeFirstBatch(ctx, to, messages[:2])
	require.NoError(t, err)

	writing, expire := context.WithCancelCause(ctx)
	defer expire(nil)
	unanswered := make(chan kmsg.Request, 1)
	kafka.ControlKey(int16(key), func(r kmsg.Request) (kmsg.Response, error, bool) {
		unanswered <- r
		expire(errWriteTimeout)
		return nil, nil, true
	})
	_, err = w.writeFirstBatch(writing, to, messages[2:4])
	require.ErrorIs(t, err, errWriteTimeout)
	require.Equal(t, checkpoint{nextToCopy: 2, endOffsets: []int64{2}}, w.progress)
	if key == kmsg.Produce {
		require.EqualValues(t, 3, kafka.PartitionInfo(address.Name, 0).HighWatermark, "the write has not waited for a retry")
	}
	to.close()

	if executed == "before" {
		resend(t, address, <-unanswered)
	}
	to, found = connect()
	if executed == "after" {
		resend(t, address, <-unanswered)
	}
	require.Equal(t, key == kmsg.EndTxn && executed == "before", found.lastPosition.Offset == 3, "whether the write was committed")
	_, err = to.write(ctx, messages[found.lastPosition.Offset+1:], found.endOffsets)
	require.NoError(t, err)

	consumer, err := kgo.NewClient(kgo.SeedBrokers(address.Hosts...), kgo.ConsumeTopics(address.Name), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	require.NoError(t, err)
	defer consumer.Close()
	var got []byte
	for !slices.Contains(got, '5') {
		fetches := consumer.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) { got = append(got, r.Value...) })
	}
	require.Equal(t, "012345", string(got))
}

// resend sends a request unchanged, and waits until Kafka has executed or refused it.
func resend(t *testing.T, address Address, request kmsg.Request) {
	t.Helper()
	socket, err := net.Dial("tcp", address.Hosts[0])
	require.NoError(t, err)
	defer socket.Close()
	_, err = socket.Write(kmsg.NewRequestFormatter().AppendRequest(nil, request, 1))
	require.NoError(t, err)
	_, err = socket.Read(make([]byte, 1))
	require.NoError(t, err)
}
