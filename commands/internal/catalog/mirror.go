package catalog

import (
	"context"
	"errors"
	"regexp"
	"strings"

	"leat/commands/internal/check"
	"leat/eventstore/domain"
)

// MirrorSpec declares a mirror. A mirror copies each message of a stream, or each event of the
// log, to another broker.
type MirrorSpec struct {
	Name   string
	Stream string // "": the log
	Target string // URL of a NATS stream or Kafka topic; see ParseMirrorTarget
	Latest bool   // a new mirror skips the existing messages
	// Earliest is true if the caller explicitly asked to start at the first message, which is also the default.
	Earliest bool
}

// MirrorTarget is a stream of NATS JetStream, or a topic of Kafka.
type MirrorTarget struct {
	Kafka    bool // false: NATS
	TLS      bool
	User     string
	Variable string   // of the environment of the broker, with the password; "" without a user
	Hosts    []string // each as host:port
	Name     string
	// Mechanism is how the user logs in to Kafka: SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN; "" if the URL does not say.
	Mechanism string
}

// MirrorVariable is the required prefix of environment variables that hold mirror passwords. It keeps an operator from
// making the broker leak other variables.
const MirrorVariable = "LEAT_MIRROR_"

var mirrorTargetPattern = regexp.MustCompile(
	`^(nats|kafka)(\+tls)?://(?:([^:@/?#\s]+):(` + MirrorVariable + `\w+)@)?([^@/?#\s]+)/([\w.-]+)(\?.*)?$`)

var mirrorSASLPattern = regexp.MustCompile(`^(?i:\?sasl=(SCRAM-SHA-256|SCRAM-SHA-512|PLAIN))$`)

// ParseMirrorTarget parses a URL such as nats://host:4222/STREAM, kafka+tls://a:9092,b:9092/topic or
// nats://user:LEAT_MIRROR_PASSWORD@host:4222/STREAM. With a user of Kafka, it may end in ?sasl=MECHANISM.
// The error does not repeat the URL, because it may have a password.
func ParseMirrorTarget(url string) (t MirrorTarget, err error) {
	parts := mirrorTargetPattern.FindStringSubmatch(url)
	if parts == nil || parts[1] == "nats" && strings.Contains(parts[6], ".") {
		return t, errors.New("must be like nats://host:4222/STREAM or kafka://host:9092/topic. Instead of a password, it has the name " +
			"of a variable in the environment of the broker: nats://user:" + MirrorVariable + "PASSWORD@host:4222/STREAM")
	}
	t = MirrorTarget{
		Kafka: parts[1] == "kafka", TLS: parts[2] != "", User: parts[3], Variable: parts[4], Hosts: strings.Split(parts[5], ","), Name: parts[6],
	}
	if parts[7] != "" {
		option := mirrorSASLPattern.FindStringSubmatch(parts[7])
		if option == nil || !t.Kafka || t.User == "" {
			return MirrorTarget{}, errors.New("can have only one option, for a user of Kafka: ?sasl=scram-sha-256, ?sasl=scram-sha-512 or ?sasl=plain")
		}
		t.Mechanism = strings.ToUpper(option[1])
	}
	return t, nil
}

// DeclareMirror creates or updates a mirror. An existing mirror keeps its offset, unless its source changes.
func (d Declarations) DeclareMirror(ctx context.Context, actor string, spec MirrorSpec) (created bool, err error) {
	var f check.Faults
	f.Name("name", spec.Name)
	if spec.Stream != "" {
		f.Name("stream", spec.Stream)
	}
	f.Text(-1, "target", spec.Target, maxMirrorURLBytes)
	if _, err := ParseMirrorTarget(spec.Target); err != nil {
		f.Invalid(-1, "target", "%s", err)
	}
	var from string
	if spec.Latest {
		from = "latest"
	} else if spec.Earliest {
		from = "earliest"
	}
	r, err := firstResult(d.applyChanges(ctx, &f, actor, changeRequest{
		"op": "declare_mirror", "name": spec.Name, "stream": spec.Stream, "target": spec.Target, "from": from,
	}))
	return r.Created, err
}

const maxMirrorURLBytes = 2000 // maximum length of a target URL, in bytes

// DeleteMirror stops a mirror for good. What it has copied stays at the target.
func (d Declarations) DeleteMirror(ctx context.Context, actor, name string) error {
	_, err := d.Change(ctx, actor, objectChange{op: "delete_mirror", name: name, notFoundCode: domain.MirrorNotFound})
	return err
}

// SkipMirror makes a mirror skip its next message, which must have this offset. Use it to resume a mirror that has
// stopped at a message that the target rejects.
func (d Declarations) SkipMirror(ctx context.Context, actor, name string, offset int64) error {
	_, err := d.Change(ctx, actor, objectChange{op: "skip_mirror", name: name, notFoundCode: domain.MirrorNotFound, offsetToSkip: offset})
	return err
}
