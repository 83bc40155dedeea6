// Package mirrors connects package replication/mirrors to the broker's queries and to the API's encoding of events.
package mirrors

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"leat/api"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/literal"
	"leat/queries"
	"leat/replication/mirrors"
)

// Mirrors runs the mirrors while this broker is responsible for them.
type Mirrors struct {
	Commands *commands.Broker // not used; all other fields are required
	Queries  *queries.Queries
	Streams  api.Streams
	Head     *eventstore.Head               // tracks the end of the log
	Event    func(*queries.Event) api.Event // encodes the events that a log mirror sends
	Broker   string                         // id of this broker in leat.brokers
	Logger   *slog.Logger
	LogID    eventstore.LogID // which each message names; optional
}

// Run works until the context ends. While the database is unavailable, it tries again.
func (m *Mirrors) Run(ctx context.Context) error {
	runner := mirrors.Runner{
		Pool: m.Queries.Pool(), Logger: m.Logger, LogID: m.LogID, Assigned: m.listAssigned, Resolve: resolveTarget,
		Subscribe: func(ctx context.Context, request eventstore.SubscribeRequest) (mirrors.Subscription, error) {
			return m.Streams.Subscribe(ctx, request)
		},
		Follow: func(ctx context.Context, from eventstore.Position) (mirrors.Log, error) {
			reader, err := m.Queries.FollowLog(ctx, from)
			return logFollower{m, reader}, err
		},
	}
	return runner.Run(ctx)
}

func (m *Mirrors) listAssigned(ctx context.Context) (list []mirrors.Mirror, err error) {
	mine, err := m.Queries.MirrorsOf(ctx, m.Broker)
	for _, one := range mine {
		list = append(list, mirrors.Mirror{Name: one.Name, Stream: one.Stream, Target: one.Target, DeclaredAt: one.DeclaredAt.UTC()})
	}
	return list, err
}

func resolveTarget(url string) (mirrors.Address, error) {
	t, err := commands.ParseMirrorTarget(url)
	address := mirrors.Address{
		Kafka: t.Kafka, TLS: t.TLS, User: t.User, Password: os.Getenv(t.Variable), Mechanism: t.Mechanism, Hosts: t.Hosts, Name: t.Name,
	}
	if t.Variable != "" && address.Password == "" {
		address.Password, err = readPasswordFile(t.Variable)
	}
	return address, err
}

// readPasswordFile reads the file that the environment variable with the suffix _FILE names.
func readPasswordFile(variable string) (string, error) {
	path := os.Getenv(variable + "_FILE")
	if path == "" {
		return "", fmt.Errorf("the environment of the broker has no %s, and no %[1]s_FILE", variable)
	}
	text, err := os.ReadFile(path)
	password := strings.TrimRight(string(literal.Text(text)), "\r\n")
	if password == "" {
		return "", fmt.Errorf("read the file in %s_FILE: %w", variable, cmp.Or(err, errors.New("it is empty")))
	}
	return password, nil
}

type logFollower struct {
	*Mirrors
	reader *queries.LogReader
}

// Next implements mirrors.Log.
func (f logFollower) Next(ctx context.Context, idle time.Duration) (events []mirrors.Event, next eventstore.Position, err error) {
	if f.reader.Done() {
		waiting, cancel := context.WithTimeout(ctx, idle)
		defer cancel()
		settled, err := f.Head.Wait(waiting, f.reader.Settled())
		if err != nil {
			return nil, f.reader.Settled() + 1, ctx.Err()
		}
		if err := f.reader.Extend(ctx, settled); err != nil {
			return nil, 0, err
		}
	}
	err = f.reader.Next(ctx, func(e *queries.Event) {
		event := f.Event(e)
		events = append(events, mirrors.Event{Position: e.Position, At: e.At, Kind: e.Kind, Channel: event.Channel, JSON: event.AppendLine(nil)})
		next = e.Position + 1
	})
	if f.reader.Done() {
		next = f.reader.Settled() + 1
	}
	return events, next, err
}
