package mirrors

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"leat/eventstore/domain"
)

// Address names a stream of NATS JetStream, or a topic of Kafka.
type Address struct {
	Kafka    bool // false: NATS
	TLS      bool
	User     string
	Password string
	// Mechanism is Kafka's name of a SASL mechanism, such as SCRAM-SHA-256. Default: the first that accepts the password.
	Mechanism string
	Hosts     []string // host:port of each server
	Name      string

	resolveAgain func() (Address, error) // optional
}

// currentPassword returns the password for a new connection, which the client libraries also open by themselves. While its
// file is missing or empty, that is the password with which the target was opened.
func (a Address) currentPassword() string {
	if a.resolveAgain != nil {
		if now, err := a.resolveAgain(); err == nil {
			return now.Password
		}
	}
	return a.Password
}

// message is a stream message or log event, prepared for writing to a mirror's target.
type message struct {
	position         domain.StreamPosition // for an event, the offset is its position in the log
	logID            domain.LogID
	key              string
	mirrorHeaders    []header        // the headers that the mirror adds
	publisherHeaders json.RawMessage // the publisher's headers
	payload          []byte
	time             time.Time
}

// id identifies the message among those of all logs, as "log:epoch:offset".
func (m *message) id() string {
	return strings.TrimPrefix(string(m.logID)+":"+m.position.String(), ":")
}

// size estimates the message's bytes on the wire.
func (m *message) size() int { return 200 + len(m.key) + len(m.publisherHeaders) + len(m.payload) }

// target is a connection to another broker.
type target interface {
	// inspectTail inspects the end of the target. It may fence other writers.
	inspectTail(ctx context.Context) (targetTail, error)
	// endOffsets returns a cheap upper bound of the end offsets that tail would report.
	endOffsets(ctx context.Context) ([]int64, error)
	// write appends messages in order at the given end offsets, one per partition, and advances those offsets in place.
	// If it returns no error, it has stored at least one message. If ctx ends first, it closes the target.
	write(ctx context.Context, messages []message, ends []int64) (n int, err error)
	close()
}

// targetTail describes the end of a target.
type targetTail struct {
	lastPosition       *domain.StreamPosition // source position of the last mirrored message; nil if unknown
	logID              domain.LogID           // the log of that message; "" if unknown, as for one that an earlier release wrote
	endOffsets         []int64                // end offsets by partition; expiry and purges do not lower them
	noMirroredMessages bool                   // the last mirrored messages are gone, or there never were any

	hasSequence          bool  // the target has one sequence for all messages, and reports a duplicate's number (NATS)
	lastMirroredSequence int64 // sequence number of the last mirrored message, if hasSequence is set
}

// neverWritten reports whether the target has never stored a message.
func (t *targetTail) neverWritten() bool { return !anyPartitionEndsEarlier(nil, t.endOffsets) }

// anyPartitionEndsEarlier reports whether some partition ends earlier in a than in b.
func anyPartitionEndsEarlier(a, b []int64) bool {
	for i, end := range b {
		if end > 0 && (i >= len(a) || a[i] < end) {
			return true
		}
	}
	return false
}

var errForeignMessage = errors.New("the last message of the target is not of a mirror like this one: each mirror needs a target of its own")

var errTargetHasOtherLog = errors.New("each mirror needs a target of its own")

// parseID parses the result of message.id.
func parseID(text string) (position *domain.StreamPosition, log domain.LogID, err error) {
	if first, rest, _ := strings.Cut(text, ":"); strings.Contains(rest, ":") {
		log = domain.LogID(first)
		text = rest
	}
	position, err = parsePosition(text)
	return position, log, err
}

func parsePosition(text string) (*domain.StreamPosition, error) {
	position, err := domain.ParseStreamPosition(text)
	if err != nil {
		return nil, errForeignMessage
	}
	return &position, nil
}

// openTarget connects to the target and finds its end. With onlyBlank, it leaves alone a target that has ever had a message.
func (w *worker) openTarget(ctx context.Context, onlyBlank bool) (target, targetTail, error) {
	address, err := w.Resolve(w.Target)
	if err != nil {
		return nil, targetTail{}, err
	}
	address.resolveAgain = func() (Address, error) { return w.Resolve(w.Target) }
	open := openNATS
	if address.Kafka {
		open = openKafka
	}
	opening, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	to, err := open(opening, address)
	if err != nil {
		return nil, targetTail{}, err
	}
	var found targetTail
	if onlyBlank {
		if found.endOffsets, err = to.endOffsets(opening); err == nil && !found.neverWritten() {
			err = errNeedsTakeover
		}
	}
	if err == nil {
		found, err = to.inspectTail(ctx)
	}
	if err != nil {
		to.close()
	}
	return to, found, err
}
