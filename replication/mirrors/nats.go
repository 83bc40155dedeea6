package mirrors

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	natsAnswer   = 5 * time.Second // for the answer to a message
	natsReplicas = 3
	// notClustered is the code of the error of a single server that is asked for replicas.
	notClustered jetstream.ErrorCode = 10074
)

var errDuplicate = errors.New("the NATS stream has a message with this id already")

// natsTarget is a stream of NATS JetStream.
type natsTarget struct {
	conn   *nats.Conn
	js     jetstream.JetStream
	stream jetstream.Stream
	name   string
	// NATS remembers the ids of purged messages for its duplicate window. Until then, ids have a suffix. The expected
	// sequence still rejects real duplicates.
	refillUntil time.Time
}

func openNATS(ctx context.Context, t Address) (target, error) {
	scheme := "nats://"
	if t.TLS {
		scheme = "tls://"
	}
	options := []nats.Option{nats.Name("leat"), nats.ReconnectBufSize(-1)} // a message that cannot be sent now is an error
	if t.User != "" {
		options = append(options, nats.UserInfo(t.User, t.Password))
	}
	conn, err := nats.Connect(scheme+strings.Join(t.Hosts, ","+scheme), options...)
	if err != nil {
		return nil, err
	}
	n := &natsTarget{conn: conn, name: t.Name}
	if err := n.find(ctx); err != nil {
		conn.Close()
		return nil, err
	}
	return n, nil
}

// find finds the stream, or makes it.
func (n *natsTarget) find(ctx context.Context) (err error) {
	if n.js, err = jetstream.New(n.conn, jetstream.WithPublishAsyncTimeout(natsAnswer)); err != nil {
		return err
	}
	n.stream, err = n.js.Stream(ctx, n.name)
	if !errors.Is(err, jetstream.ErrStreamNotFound) {
		return err
	}
	config := jetstream.StreamConfig{Name: n.name, Subjects: []string{n.name, n.name + ".>"}, Replicas: natsReplicas}
	n.stream, err = n.js.CreateStream(ctx, config)
	if e, ok := errors.AsType[*jetstream.APIError](err); ok && e.ErrorCode == notClustered {
		config.Replicas = 1
		n.stream, err = n.js.CreateStream(ctx, config)
	}
	return err
}

func (n *natsTarget) close() { n.conn.Close() }

func (n *natsTarget) ends(ctx context.Context) ([]int64, error) {
	info, err := n.stream.Info(ctx)
	if err != nil {
		return nil, err
	}
	return []int64{int64(info.State.LastSeq)}, nil
}

func (n *natsTarget) tail(ctx context.Context) (found tail, err error) {
	ctx, cancel := context.WithTimeout(ctx, natsAnswer)
	defer cancel()
	found = tail{dense: true, empty: true}
	if found.ends, err = n.ends(ctx); err != nil || found.blank() {
		return found, err
	}
	m, err := n.stream.GetMsg(ctx, uint64(found.ends[0]))
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return found, nil
	}
	if err == nil {
		found.empty = false
		found.last, err = parsePosition(m.Header.Get(positionHeader))
	}
	return found, err
}

// write sends all messages before it waits for the first answer.
func (n *natsTarget) write(ctx context.Context, messages []message, ends []int64) (int, error) {
	var (
		answers []jetstream.PubAckFuture
		failed  error
	)
	for i, m := range messages {
		out := nats.NewMsg(subject(n.name, m.key))
		out.Data = m.payload
		for _, h := range m.headers(m.fitsNATS) {
			out.Header[h.name] = []string{h.value}
		}
		id, after := m.position.String(), uint64(ends[0])+uint64(i)
		if time.Now().Before(n.refillUntil) {
			id = fmt.Sprint(id, "@", after+1)
		}
		answer, err := n.js.PublishMsgAsync(out, jetstream.WithMsgID(id), jetstream.WithExpectLastSequence(after))
		if err != nil {
			failed = err
			break
		}
		answers = append(answers, answer)
	}
	for i, answer := range answers {
		if err := n.stored(ctx, answer); err != nil {
			answers, failed = answers[:i], err
			break
		}
	}
	if len(answers) > 0 {
		ends[0] += int64(len(answers))
		return len(answers), nil
	}
	if errors.Is(failed, errDuplicate) && time.Now().After(n.refillUntil) {
		n.refillUntil = time.Now().Add(n.stream.CachedInfo().Config.Duplicates + writeWithin)
		return n.write(ctx, messages, ends)
	}
	return 0, failed
}

func (n *natsTarget) stored(ctx context.Context, answer jetstream.PubAckFuture) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case err := <-answer.Err():
		if errors.Is(err, jetstream.ErrNoStreamResponse) {
			return fmt.Errorf("the NATS stream %s does not take the subject %s, or has no leader: %w", n.name, answer.Msg().Subject, err)
		}
		return err
	case ack := <-answer.Ok():
		if ack.Duplicate {
			return errDuplicate
		}
		return nil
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
