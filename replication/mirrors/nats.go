package mirrors

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	natsAckTimeout = 5 * time.Second // timeout for a publish ack
	natsReplicas   = 3
	// natsBadRequest is the status of the errors for a wrong sequence and for a message that is too large.
	natsBadRequest = 400
	// natsNotClusteredCode is the code of the error of a single server that is asked for replicas.
	natsNotClusteredCode jetstream.ErrorCode = 10074
)

var errDuplicate = errors.New("the NATS stream has a message with this id already")

// natsTarget is a stream of NATS JetStream.
type natsTarget struct {
	conn         *nats.Conn
	closeSockets context.CancelFunc
	js           jetstream.JetStream
	stream       jetstream.Stream
	streamName   string
	lastSequence int64 // the stream's last sequence, which may exceed that of the last mirrored message
	// Until bypassDedupUntil, message IDs get a suffix, because NATS remembers the IDs of purged messages for its duplicate
	// window and would drop them when resent. The expected sequence still rejects real duplicates.
	bypassDedupUntil time.Time
	// expectLastMsgID makes each publish in a batch conditional on the previous message's ID (lastID). It is off for replicated
	// streams, where that is unsafe: each replica checks the ID itself, and one that has just caught up from a snapshot
	// does not know it.
	expectLastMsgID bool
	lastID          string
}

func openNATS(ctx context.Context, t Address) (target, error) {
	scheme := "nats://"
	if t.TLS {
		scheme = "tls://"
	}
	options := []nats.Option{nats.Name("leat"), nats.ReconnectBufSize(-1)} // fail publishes during a reconnect instead of buffering them
	if t.User != "" {
		options = append(options, nats.UserInfoHandler(func() (string, string) { return t.User, t.currentPassword() }))
	}
	lifetime, closeSockets := context.WithCancel(context.WithoutCancel(ctx))
	options = append(options, nats.SetCustomDialer(newNATSDialer(lifetime)))
	conn, err := nats.Connect(scheme+strings.Join(t.Hosts, ","+scheme), options...)
	if err != nil {
		closeSockets()
		return nil, err
	}
	n := &natsTarget{conn: conn, closeSockets: closeSockets, streamName: t.Name}
	if err := n.ensureStream(ctx); err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

// natsDialer implements nats.CustomDialer.
type natsDialer func(network, address string) (net.Conn, error)

func (d natsDialer) Dial(network, address string) (net.Conn, error) { return d(network, address) }

// newNATSDialer returns a dialer whose sockets are closed when ctx ends.
func newNATSDialer(ctx context.Context) natsDialer {
	dialer := net.Dialer{Timeout: nats.DefaultTimeout}
	return func(network, address string) (net.Conn, error) {
		socket, err := dialer.DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { _ = socket.Close() })
		return socket, nil
	}
}

// ensureStream finds the stream, or makes it.
func (n *natsTarget) ensureStream(ctx context.Context) (err error) {
	if n.js, err = jetstream.New(n.conn, jetstream.WithPublishAsyncTimeout(natsAckTimeout), jetstream.WithDefaultTimeout(natsAckTimeout)); err != nil {
		return err
	}
	n.stream, err = n.js.Stream(ctx, n.streamName)
	if !errors.Is(err, jetstream.ErrStreamNotFound) {
		return err
	}
	config := jetstream.StreamConfig{Name: n.streamName, Subjects: []string{n.streamName, n.streamName + ".>"}, Replicas: natsReplicas}
	n.stream, err = n.js.CreateStream(ctx, config)
	if e, ok := errors.AsType[*jetstream.APIError](err); ok && e.ErrorCode == natsNotClusteredCode {
		config.Replicas = 1
		n.stream, err = n.js.CreateStream(ctx, config)
	}
	return err
}

func (n *natsTarget) close() {
	n.closeSockets() // first, because Close waits for a write that is blocked
	n.conn.Close()
}

// write sends the first message alone, then pipelines the rest, each with its expected sequence number. If another
// writer takes one of those numbers, NATS rejects that message but accepts the next, leaving a gap, unless each message
// also names its predecessor's ID. NATS itself is such a writer when the stream has delete markers enabled, so those
// streams get only one message per call.
func (n *natsTarget) write(ctx context.Context, messages []message, ends []int64) (int, error) {
	// A publish takes no context, and blocks for a minute if the server has stopped reading.
	keepOpen := context.AfterFunc(ctx, n.close)
	defer keepOpen()
	if err := n.writeOne(ctx, &messages[0], ends); err != nil {
		return 0, err
	}
	if ends[0] < n.lastSequence || n.stream.CachedInfo().Config.SubjectDeleteMarkerTTL > 0 {
		return 1, nil
	}
	n.expectLastMsgID = n.stream.CachedInfo().Config.Replicas <= 1
	return 1 + n.writeMany(ctx, messages[1:], ends), nil
}

// writeOne publishes one message to NATS and waits for the ack. A duplicate counts as written if NATS holds it after
// the previous mirrored message, whose sequence number is ends[0].
func (n *natsTarget) writeOne(ctx context.Context, m *message, ends []int64) error {
	for {
		response, err := n.send(m, n.lastSequence, false)
		if err != nil {
			return err
		}
		ack, err := n.awaitAck(ctx, response)
		if grown := isWrongLastSequence(err) || err == nil && ack.Duplicate && int64(ack.Sequence) > n.lastSequence; grown && n.skipDeleteMarkers(ctx, ends[0]) {
			continue
		}
		if err != nil {
			return err
		}
		switch sequence := int64(ack.Sequence); {
		case !ack.Duplicate, ends[0] < sequence && sequence <= n.lastSequence:
			ends[0] = sequence
			n.lastSequence = max(n.lastSequence, sequence)
			return nil
		case time.Now().Before(n.bypassDedupUntil):
			return errDuplicate
		}
		n.bypassDedupUntil = time.Now().Add(n.stream.CachedInfo().Config.Duplicates + writeTimeout)
	}
}

// writeMany returns how many messages were stored without a gap. The next write will hit the error that stopped it.
func (n *natsTarget) writeMany(ctx context.Context, messages []message, ends []int64) (stored int) {
	var responses []jetstream.PubAckFuture
	for i := range messages {
		response, err := n.send(&messages[i], n.lastSequence+int64(i), n.expectLastMsgID)
		if err != nil {
			break
		}
		responses = append(responses, response)
	}
	end := n.lastSequence
	displaced := false
	for i, response := range responses {
		switch ack, err := n.awaitAck(ctx, response); {
		case err != nil || ack.Duplicate:
			displaced = displaced || isPublishRejected(err)
		case i == stored:
			stored++
			end = int64(ack.Sequence)
		case displaced: // stored after a rejected message, so it will be resent to restore the order
			end = int64(ack.Sequence)
		}
	}
	n.lastSequence = end
	ends[0] = end
	return stored
}

// isPublishRejected reports whether an error proves that NATS did not store a message. A timeout does not prove that. Neither
// does a conflict, which means that NATS is storing the same message from another broker.
func isPublishRejected(err error) bool {
	e, ok := errors.AsType[*jetstream.APIError](err)
	return ok && e.Code == natsBadRequest
}

func isWrongLastSequence(err error) bool {
	e, ok := errors.AsType[*jetstream.APIError](err)
	return ok && (e.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequence || e.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequenceConstant)
}

// send publishes a message that NATS is to store only directly after this sequence.
func (n *natsTarget) send(m *message, after int64, chained bool) (jetstream.PubAckFuture, error) {
	out := nats.NewMsg(subject(n.streamName, m.key))
	out.Data = m.payload
	for _, h := range m.headers(m.isSafeNATSHeader) {
		out.Header[h.name] = []string{h.value}
	}
	id := m.id()
	if time.Now().Before(n.bypassDedupUntil) {
		id = fmt.Sprint(id, "@", after+1)
	}
	if chained {
		out.Header.Set(jetstream.ExpectedLastMsgIDHeader, n.lastID)
	}
	n.lastID = id
	return n.js.PublishMsgAsync(out, jetstream.WithMsgID(id), jetstream.WithExpectLastSequence(uint64(after)))
}

func (n *natsTarget) awaitAck(ctx context.Context, response jetstream.PubAckFuture) (*jetstream.PubAck, error) {
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case err := <-response.Err():
		if errors.Is(err, jetstream.ErrNoStreamResponse) {
			err = fmt.Errorf("the NATS stream %s does not take the subject %s, or has no leader: %w", n.streamName, response.Msg().Subject, err)
		}
		return nil, err
	case ack := <-response.Ok():
		return ack, nil
	}
}

// subject returns the subject of a message: the stream, and the words of the routing key. %XX stands for a byte that a
// subject cannot have.
func subject(stream, key string) string {
	if key == "" {
		return stream
	}
	var b strings.Builder
	b.WriteString(stream)
	b.WriteByte('.')
	for i := range len(key) {
		c := key[i]
		emptyWord := c == '.' && (i == 0 || i == len(key)-1 || key[i-1] == '.')
		if c <= ' ' || c == 0x7f || c == '*' || c == '>' || c == '%' || emptyWord {
			fmt.Fprintf(&b, "%%%02X", c)
		} else {
			b.WriteByte(c)
		}
	}
	return b.String()
}
