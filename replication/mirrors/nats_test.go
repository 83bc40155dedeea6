package mirrors

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
)

// response is what NATS says to one message.
type response struct {
	ack chan *jetstream.PubAck
	err chan error
}

func (r response) Ok() <-chan *jetstream.PubAck { return r.ack }
func (r response) Err() <-chan error            { return r.err }
func (response) Msg() *nats.Msg                 { return &nats.Msg{} }

// scriptedNATS responds to each message with the next of its acks and errors.
type scriptedNATS struct {
	jetstream.JetStream
	script []any
}

func (s *scriptedNATS) PublishMsgAsync(*nats.Msg, ...jetstream.PublishOpt) (jetstream.PubAckFuture, error) {
	r := response{make(chan *jetstream.PubAck, 1), make(chan error, 1)}
	switch next := s.script[0].(type) {
	case *jetstream.PubAck:
		r.ack <- next
	case error:
		r.err <- next
	}
	s.script = s.script[1:]
	return r, nil
}

// If NATS rejects one message of a batch but stores a later one, the checkpoint's end sequence must include the later
// one. Otherwise the next attempt would mistake it for newer progress, resume after it, and skip the rejected message.
func TestNATSGapInBatch(t *testing.T) {
	t.Parallel()
	var (
		wrong     = &jetstream.APIError{Code: 400, ErrorCode: jetstream.JSErrCodeStreamWrongLastSequence}
		tooLarge  = &jetstream.APIError{Code: 400, ErrorCode: jetstream.JSErrCodeStreamMessageExceedsMaximum}
		inProcess = &jetstream.APIError{Code: 409, ErrorCode: 10158}
		duplicate = &jetstream.PubAck{Sequence: 5, Duplicate: true}
		first     = &jetstream.PubAck{Sequence: 11}
		last      = &jetstream.PubAck{Sequence: 14}
	)
	for name, c := range map[string]struct {
		script []any
		end    int64
	}{
		"displaced":                   {[]any{first, wrong, wrong, last}, 14},
		"displaced after a duplicate": {[]any{first, duplicate, wrong, last}, 14},
		"too large and displaced":     {[]any{first, tooLarge, wrong, last}, 14},
		"too large at the gap":        {[]any{first, duplicate, tooLarge, last}, 14},
		"nothing after the gap":       {[]any{first, tooLarge, wrong, wrong}, 11},
		"lost acks":                   {[]any{first, jetstream.ErrAsyncPublishTimeout, jetstream.ErrAsyncPublishTimeout, last}, 11},
		"copies of another broker":    {[]any{first, duplicate, inProcess, last}, 11},
	} {
		n, ends := &natsTarget{js: &scriptedNATS{script: c.script}, lastSequence: 10}, []int64{10}
		require.Equal(t, 1, n.writeMany(t.Context(), make([]message, len(c.script)), ends), name)
		require.Equal(t, c.end, ends[0], name)
	}
}

// serveUntilSecondMessage acts as a NATS server that has a stream and confirms one message. It stops reading within the next.
func serveUntilSecondMessage(socket net.Conn) {
	fmt.Fprint(socket, `INFO {"headers":true,"max_payload":67108864}`+"\r\n")
	responses := []string{`{"config":{"name":"RATES"}}`, `{"stream":"RATES","seq":1}`}
	var subscription string
	for lines := bufio.NewScanner(socket); lines.Scan(); {
		switch operation, arguments, _ := strings.Cut(lines.Text(), " "); operation {
		case "PING":
			fmt.Fprint(socket, "PONG\r\n")
		case "SUB":
			subscription = strings.Fields(arguments)[1]
		case "PUB", "HPUB":
			if len(responses) == 0 {
				return
			}
			fmt.Fprintf(socket, "MSG %s %s %d\r\n%s\r\n", strings.Fields(arguments)[1], subscription, len(responses[0]), responses[0])
			responses = responses[1:]
		}
	}
}

// A write ends with its context while the socket is full, and the checkpoint keeps what NATS has confirmed until then.
func TestNATSStopsReading(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	writing, expire := context.WithCancelCause(t.Context())
	defer expire(nil)
	patience, cancel := context.WithTimeout(t.Context(), nats.DefaultFlusherTimeout-time.Second)
	defer cancel()
	go func() {
		socket, err := listener.Accept()
		if err != nil {
			return
		}
		defer socket.Close()
		serveUntilSecondMessage(socket)
		expire(errWriteTimeout)
		<-patience.Done()
	}()
	to, err := openNATS(t.Context(), Address{Hosts: []string{listener.Addr().String()}, Name: "RATES"})
	require.NoError(t, err)
	defer to.close()

	w := worker{batchByteLimit: 32 << 20, progress: checkpoint{endOffsets: []int64{0}}}
	_, err = w.writeFirstBatch(writing, to, []message{{}, {payload: make([]byte, 16<<20)}})
	require.NoError(t, patience.Err(), "only the server has ended the write")
	require.ErrorIs(t, err, errWriteTimeout)
	require.Equal(t, checkpoint{nextToCopy: 1, endOffsets: []int64{1}}, w.progress)
}
