package server

import (
	"context"
	"errors"
	"net/url"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/eventstore/evidence"
	"leat/eventstore/supervise"
	"leat/migrations"
)

// lifecycleWait is how long a broker waits at most for the event of its start or its stop.
const lifecycleWait = 2 * time.Second

// startRecordBackoff is the backoff between attempts to record the start.
var startRecordBackoff = supervise.Backoff{Min: time.Second, Max: 30 * time.Second}

// startedData is the data of broker.started: the settings on which the record depends. It must never get a secret, because
// the log is archived and shown to auditors.
type startedData struct {
	Broker            string         `json:"broker"`
	Version           string         `json:"version"`
	Retention         string         `json:"retention"`
	RetentionArchived bool           `json:"retentionArchived"`
	StatsRetention    string         `json:"statsRetention"`
	Archive           string         `json:"archive,omitempty"`
	ArchiveInterval   string         `json:"archiveInterval,omitempty"`
	Seal              string         `json:"seal"`
	SigningKeys       []string       `json:"signingKeys,omitempty"` // the public ones
	Authentication    authentication `json:"authentication"`
	Copy              bool           `json:"copy,omitempty"`
	Delay             string         `json:"delay,omitempty"` // how long after the start the database took the event
}

// authentication says how a broker tells who calls it.
type authentication struct {
	Required           bool   `json:"required"`
	TLS                bool   `json:"tls"`
	ClientCertificates bool   `json:"clientCertificates"`
	Issuer             string `json:"oidcIssuer,omitempty"`
}

// stoppedData is the data of broker.stopped.
type stoppedData struct {
	Broker  string `json:"broker"`
	Version string `json:"version"`
	Failed  bool   `json:"failed,omitempty"` // the error's text is left out, since it may quote a configuration
}

// runRecorded runs the broker between the events of its start and its stop.
func (b *broker) runRecorded(ctx context.Context, config Config) error {
	started, err := b.describeStart(config)
	if err != nil {
		return err
	}
	var recorder sync.WaitGroup
	recording, stopRecording := context.WithCancel(ctx)
	tried := make(chan struct{})
	began := time.Now()
	recorder.Go(func() { b.recordStart(recording, began, started, sync.OnceFunc(func() { close(tried) })) })
	select { // so that the start precedes all that the broker does
	case <-tried:
	case <-time.After(lifecycleWait):
	}
	err = b.run(ctx, config, b.maintenanceTasks(config))
	stopRecording()
	recorder.Wait()
	b.recordStop(ctx, err)
	return err
}

func (b *broker) describeStart(config Config) (startedData, error) {
	data := startedData{
		Broker:            b.id,
		Version:           b.version,
		Retention:         config.Retention.String(),
		RetentionArchived: config.Archived,
		StatsRetention:    config.StatsRetention.String(),
		Seal:              config.Seal.String(),
		Copy:              config.Copy,
		Authentication: authentication{
			Required:           !b.accessGuard.Open(),
			TLS:                config.TLSCert != "",
			ClientCertificates: config.TLSClientCA != "",
			Issuer:             withoutCredentials(config.Issuer.URL),
		},
	}
	if config.disableArchiving {
		data.Archive = ArchiveOff
	} else if config.Archive != "" {
		data.Archive = config.Archive
		data.ArchiveInterval = config.ArchiveInterval.String()
	}
	if config.SigningKey == "" {
		return data, nil
	}
	keys, err := evidence.ReadKeys(config.SigningKey)
	data.SigningKeys = keys.Public()
	return data, err
}

// withoutCredentials returns a URL without the parts in which it could carry a secret.
func withoutCredentials(address string) string {
	parsed, err := url.Parse(address)
	if err != nil {
		return ""
	}
	return (&url.URL{Scheme: parsed.Scheme, Host: parsed.Host, Path: parsed.Path}).String()
}

const recordLifecycleSQL = `-- server.recordLifecycle
select leat_core.append($1::text::leat.event_kind, null, 'leat', null, $2::jsonb)`

// recordStart appends broker.started, and tries again until ctx ends. It calls tried after each attempt.
func (b *broker) recordStart(ctx context.Context, began time.Time, data startedData, tried func()) {
	for pause := startRecordBackoff.Min; ; pause = startRecordBackoff.Next(pause) {
		err := b.appendStart(ctx, began, data)
		tried()
		if err == nil || ctx.Err() != nil {
			return
		}
		if data.Delay == "" {
			b.logger.Warn("the start is not in the log yet: the broker serves, and tries again", "error", err)
		}
		if !supervise.Sleep(ctx, pause) {
			return
		}
		data.Delay = delaySince(began)
	}
}

// appendStart makes one attempt. If the database has kept it waiting, the delay in data is outdated, so it takes the event back
// and appends another.
func (b *broker) appendStart(ctx context.Context, began time.Time, data startedData) error {
	attempted := began
	if data.Delay != "" {
		attempted = time.Now()
	}
	err := pgx.BeginFunc(ctx, b.pool, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, recordLifecycleSQL, string(eventstore.BrokerStarted), data)
		if err == nil && time.Since(attempted) >= lifecycleWait {
			return errStartIsLate
		}
		return err
	})
	if errors.Is(err, errStartIsLate) {
		data.Delay = delaySince(began)
		_, err = b.pool.Exec(ctx, recordLifecycleSQL, string(eventstore.BrokerStarted), data)
	}
	return err
}

var errStartIsLate = errors.New("the start is late")

func delaySince(began time.Time) string { return time.Since(began).Round(time.Second).String() }

// recordStop appends broker.stopped, unless the database is no longer this broker's to write to. failure is the error with which
// the broker ends, or nil.
func (b *broker) recordStop(ctx context.Context, failure error) {
	if _, upgraded := errors.AsType[*migrations.NewerError](failure); upgraded || errors.Is(context.Cause(ctx), errLogIDMismatch) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lifecycleWait)
	defer cancel()
	data := stoppedData{Broker: b.id, Version: b.version, Failed: failure != nil}
	if _, err := b.pool.Exec(ctx, recordLifecycleSQL, string(eventstore.BrokerStopped), data); err != nil {
		b.logger.Warn("the stop is not in the log", "error", err)
	}
}
