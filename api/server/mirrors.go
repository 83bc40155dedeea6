package server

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
	httpapi "leat/api/http"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/queries"
	"leat/replication/mirrors"
)

// mirrorHost runs the mirrors while this broker is responsible for them. It connects package mirrors to the broker's queries, and
// to the API's encoding of events.
type mirrorHost struct {
	queries *queries.Queries
	streams api.Streams
	head    *eventstore.Head // tracks the end of the log
	broker  string           // ID of this broker in leat.brokers
	logger  *slog.Logger
	logID   domain.LogID // which each message names
}

// run works until the context ends. While the database is unavailable, it tries again.
func (m *mirrorHost) run(ctx context.Context) error {
	runner := mirrors.Runner{
		Pool: m.queries.Pool(), Logger: m.logger, LogID: m.logID, Assigned: m.listAssigned, Resolve: resolveMirrorTarget,
		Subscribe: func(ctx context.Context, request domain.SubscribeRequest) (mirrors.Subscription, error) {
			return m.streams.Subscribe(ctx, request)
		},
		Follow: func(ctx context.Context, from domain.Position) (mirrors.Log, error) {
			reader, err := m.queries.FollowLog(ctx, from)
			return logFollower{m, reader}, err
		},
	}
	return runner.Run(ctx)
}

func (m *mirrorHost) listAssigned(ctx context.Context) (list []mirrors.Mirror, err error) {
	mine, err := m.queries.MirrorsOf(ctx, m.broker)
	for _, one := range mine {
		list = append(list, mirrors.Mirror{Name: one.Name, Stream: one.Stream, Target: one.Target, DeclaredAt: one.DeclaredAt.UTC()})
	}
	return list, err
}

func resolveMirrorTarget(url string) (mirrors.Address, error) {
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
	text, err := literal.ReadFile(path)
	password := strings.TrimRight(string(text), "\r\n")
	if password == "" {
		return "", fmt.Errorf("read the file in %s_FILE: %w", variable, cmp.Or(err, errors.New("it is empty")))
	}
	return password, nil
}

type logFollower struct {
	*mirrorHost
	reader *queries.LogReader
}

// Next implements mirrors.Log.
func (f logFollower) Next(ctx context.Context, idle time.Duration) (events []mirrors.Event, next domain.Position, err error) {
	if f.reader.Done() {
		waiting, cancel := context.WithTimeout(ctx, idle)
		defer cancel()
		settled, err := f.head.Wait(waiting, f.reader.Settled())
		if err != nil {
			return nil, f.reader.Settled() + 1, ctx.Err()
		}
		if err := f.reader.Extend(ctx, settled); err != nil {
			return nil, 0, err
		}
	}
	err = f.reader.Next(ctx, func(e *queries.Event) {
		event := httpapi.EventOf(e)
		events = append(events, mirrors.Event{Position: e.Position, At: e.At, Kind: e.Kind, Channel: event.Channel, JSON: event.AppendLine(nil)})
		next = e.Position + 1
	})
	if f.reader.Done() {
		next = f.reader.Settled() + 1
	}
	return events, next, err
}
