package mirrors

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// trackedSASLMechanism wraps a SASL mechanism, and records whether a server started authentication with it.
type trackedSASLMechanism struct {
	sasl.Mechanism
	begun atomic.Bool
}

func (l *trackedSASLMechanism) Authenticate(ctx context.Context, host string) (sasl.Session, []byte, error) {
	l.begun.Store(true)
	return l.Mechanism.Authenticate(ctx, host)
}

// isAuthFailure reports whether err is an authentication failure rather than a network error.
func (l *trackedSASLMechanism) isAuthFailure(err error) bool {
	return l != nil && (l.begun.Load() || errors.Is(err, kerr.UnsupportedSaslMechanism))
}

// saslMechanisms returns the mechanisms to try. PLAIN reveals the password, so without TLS it has to be asked for.
func saslMechanisms(t Address) (list []*trackedSASLMechanism) {
	scrams := func(context.Context) (scram.Auth, error) {
		return scram.Auth{User: t.User, Pass: t.currentPassword()}, nil
	}
	password := plain.Plain(func(context.Context) (plain.Auth, error) {
		return plain.Auth{User: t.User, Pass: t.currentPassword()}, nil
	})
	for _, m := range []sasl.Mechanism{scram.Sha512(scrams), scram.Sha256(scrams), password} {
		if m.Name() == t.Mechanism || t.Mechanism == "" && (t.TLS || m.Name() != password.Name()) {
			list = append(list, &trackedSASLMechanism{Mechanism: m})
		}
	}
	return list
}

// dialKafka returns an authenticated client. It tries each SASL mechanism with a separate client: Kafka stores a
// separate password for each SCRAM variant, and franz-go falls back only when a mechanism is unsupported, not when a
// login fails.
func dialKafka(ctx context.Context, t Address, options ...kgo.Opt) (*kgo.Client, error) {
	options = append(options, kgo.ClientID("leat"), kgo.SeedBrokers(t.Hosts...))
	if t.TLS {
		options = append(options, kgo.DialTLS())
	}
	if t.User == "" {
		return connectOnce(ctx, nil, options)
	}
	var refusals []string
	for _, l := range saslMechanisms(t) {
		client, err := connectOnce(ctx, l, append(options, kgo.SASL(l)))
		switch {
		case err == nil || !l.isAuthFailure(err):
			return client, err
		case errors.Is(err, io.EOF):
			err = errors.New("the server closed the connection, as it may for a wrong user or password")
		}
		refusals = append(refusals, fmt.Sprintf("%s: %v", l.Name(), err))
	}
	return nil, fmt.Errorf("log in as %s: %s", t.User, strings.Join(refusals, "; "))
}

// connectOnce makes a client, and sends a request without retries, which would end in a timeout instead of the real error.
func connectOnce(ctx context.Context, l *trackedSASLMechanism, options []kgo.Opt) (*kgo.Client, error) {
	client, err := kgo.NewClient(options...)
	if err != nil {
		return nil, err
	}
	seeds := client.SeedBrokers()
	for _, i := range rand.Perm(len(seeds)) { // shuffled, so that one hung server cannot time out every attempt
		request := kmsg.NewPtrMetadataRequest()
		request.Topics = []kmsg.MetadataRequestTopic{} // empty, because nil would request all topics
		if _, err = seeds[i].Request(ctx, request); err == nil {
			return client, nil
		}
		if l.isAuthFailure(err) {
			break
		}
	}
	client.Close()
	return nil, err
}
