package server

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/access"
	"leat/api/amqp"
	httpapi "leat/api/http"
	"leat/api/internal/budget"
	"leat/api/internal/chunked"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/supervise"
	"leat/migrations"
	"leat/migrations/pgserver"
	"leat/projections"
	"leat/projections/async"
	"leat/queries"
	"leat/replication"
)

// broker holds the components of a running broker.
type broker struct {
	logger           *slog.Logger
	id               string
	version          string
	pool             *pgxpool.Pool
	store            *eventstore.Store
	queries          *queries.Queries
	tasks            *eventstore.Tasks
	retention        *eventstore.Retention
	archiver         *archiver // nil: this broker does not archive
	disk             *diskMonitor
	outage           *outageWatch
	logHead          *eventstore.Head
	views            *projections.Views
	replica          *eventstore.Replica // nil without a read replica
	commands         *commands.Broker
	hub              *replication.Hub
	tail             *replication.Tail
	notifier         *eventstore.Notifier
	accessGuard      *access.Guard
	api              *httpapi.Handler
	amqp             *amqp.Server
	points           *replication.Points
	mirrors          *mirrorHost
	asyncProjections *async.Service
	httpServer       *http.Server
	setIdleTasks     func(tasks []string) // tells background tasks that they have no work
	scheme           string               // http or https
	cancelRequests   context.CancelFunc   // cancels all running requests and batches
}

func newBroker(pool *pgxpool.Pool, replica *eventstore.Replica, config Config, private *pgserver.Server, telemetry *telemetry) *broker {
	logger := config.Logger
	b := &broker{
		logger: logger, version: config.Version, scheme: config.scheme(),
		tasks: &eventstore.Tasks{Logger: logger},
		pool:  pool,
		store: eventstore.New(pool),
		views: projections.New(pool, logger),
	}
	b.setUpLog(config)
	ready := b.setUpDiskMonitor(config, private)
	id := newBrokerID()
	b.id = id
	b.notifier = eventstore.NewNotifier(eventstore.NotifierConfig{URL: config.DirectURL, Broker: id, ConfigFile: config.fileDigest(), Logger: logger})
	b.logHead = eventstore.NewHead(b.store, b.notifier)
	work, cancel := context.WithCancel(context.Background())
	b.cancelRequests = cancel
	b.commands = commands.New(commands.Config{
		Pool: pool, LogID: config.logID, Logger: logger, Notifier: b.notifier, Tasks: b.tasks, Work: work, Traces: telemetry.traces,
		OutageGrace: config.outageGrace(),
	})
	b.asyncProjections = async.New(async.Config{Pool: pool, Logger: logger, Off: config.Idle})
	b.setUpStreams(config, id)
	ready.tail = b.tail
	ready.tailRequired = config.Tail == TailWAL
	reader := queries.New(pool)
	b.queries = reader
	b.replica = replica
	if replica != nil {
		reader.ReadFrom(replica)
	}
	b.accessGuard = access.New(access.Config{
		Commands: b.commands, Queries: reader, Logger: logger, Closed: config.requiresAuth(), Issuer: config.Issuer, LogID: config.logID,
	})
	subscriptions := streamsAdapter{b.hub, b.commands, telemetry.traces}
	b.mirrors = &mirrorHost{queries: reader, streams: subscriptions, head: b.logHead, broker: id, logger: logger, logID: config.logID}
	input := budget.New(config.InputBudget)
	telemetry.metrics.MustRegister(inputBytesGauge(input))
	b.amqp = amqp.New(amqp.Config{
		Commands: b.commands, Queries: reader, Access: b.accessGuard, Streams: subscriptions, Logger: logger, ID: id, Version: config.Version, Budget: input,
		Readiness: ready, LogID: config.logID,
	})
	b.api = httpapi.New(httpapi.Config{
		Commands:    b.commands,
		Queries:     reader,
		Access:      b.accessGuard,
		Points:      b.points,
		Views:       b.views,
		Async:       b.asyncProjections,
		Log:         b.retention,
		Readiness:   ready,
		Disk:        b.disk.State,
		Tasks:       b.tasks,
		Examine:     doctor{pool: pool, store: b.store, views: b.views, queries: reader, disk: b.disk, replica: replica, tasks: b.tasks, retentionConfig: b.retention, configFile: config.parsedConfigFile}.runChecks,
		TakeOver:    func(ctx context.Context, actor string) (api.Takeover, error) { return b.takeOver(ctx, actor, config) },
		Head:        b.logHead,
		Tail:        func(walEnd uint64) api.Tail { return tailStatusOf(b.tail.State(), walEnd) },
		Streams:     subscriptions,
		Closed:      b.hub.Closed,
		Delivered:   b.hub.DeliveredFrom,
		RabbitMQ:    b.amqp.Management(),
		Metrics:     telemetry.metrics,
		Budget:      input,
		StreamReads: b.hub.ReadBudget(),
		Hosts:       config.Hosts,
		Origins:     config.Origins,
		Logger:      logger,
		Version:     config.Version,
		LogID:       config.logID,
		DatabaseURL: redactDatabaseURL(config.DirectURL),
	})
	b.outage = &outageWatch{views: b.views, databaseURL: config.DatabaseURL, limit: outageLimit, dismiss: b.api.DismissWebSockets, logger: logger}
	telemetry.metrics.MustRegister(b.collectors(pool, config)...)
	b.httpServer = b.newServer(telemetry.traceMiddleware(b.api))
	b.httpServer.BaseContext = func(net.Listener) context.Context { return work }
	return b
}

// setUpLog configures the event log and its retention.
func (b *broker) setUpLog(config Config) {
	b.store.Logger = b.logger
	b.store.PartitionAge = config.Partition
	b.store.KeyFile = config.SigningKey
	b.retention = &eventstore.Retention{
		Store: b.store, Age: config.Retention, Sealed: config.Seal > 0, SealsExpired: config.Seal == 0 && !config.NoSeal,
		Archived: config.Archived, StatsAge: config.StatsRetention,
	}
}

// setUpStreams sets up the replication points, the hub that serves subscribers, and the WAL tail that feeds it.
func (b *broker) setUpStreams(config Config, id string) {
	b.points = replication.NewPoints(replication.PointsConfig{Pool: b.pool, Logger: b.logger, Broker: id})
	b.hub = replication.NewHub(replication.HubConfig{Pool: b.pool, Logger: b.logger, Points: b.points, Parking: b.commands, Notifier: b.notifier})
	wanted := b.hub.Reading
	if config.Tail == TailWAL {
		wanted = nil // read the write-ahead log all the time, not only while streams have readers
	}
	b.tail = replication.NewTail(replication.TailConfig{
		URL: config.DirectURL, Pool: b.pool, Decoder: config.Decoder, Off: config.Tail == TailNotify,
		Wanted: wanted, Sink: b.hub, Logger: b.logger,
	})
}

// setUpDiskMonitor sets up the disk monitor, and returns the readiness check that consults it.
func (b *broker) setUpDiskMonitor(config Config, private *pgserver.Server) readinessChecker {
	b.disk = &diskMonitor{store: b.store, views: b.views, logger: b.logger, maxDatabaseBytes: config.DiskBudget, reservePercent: config.DiskReserve}
	database := &databaseCheck{
		viewsIntact: b.views.Alive,
		isPoolBusy:  func() bool { return isPoolBusy(b.pool) },
		nextSuccess: monitorOf(b.pool).nextSuccess,
	}
	ready := readinessChecker{database: database, disk: &cachedDiskCheck{check: b.store.CheckDisk}}
	if private != nil {
		b.disk.measureSpace = private.Space
		b.disk.mayUnderstate = !private.SpaceIsExact()
		ready.postgresErr = private.Failure
	}
	if b.disk.isSpaceKnown() {
		ready.disk.readUsage = b.disk.State
	}
	return ready
}

func (b *broker) newServer(handler http.Handler) *http.Server {
	return &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: 10 * time.Second,
		MaxHeaderBytes:    128 << 10,
		IdleTimeout:       2 * time.Minute,
		ConnContext:       chunked.WithConn,
		ErrorLog:          slog.NewLogLogger(b.logger.Handler(), slog.LevelDebug),
	}
}

// run serves until ctx ends. Then it completes the running requests, and ends the other parts of the
// broker last, because requests need them.
func (b *broker) run(ctx context.Context, config Config, maintenance []task) error {
	defer b.cancelRequests()
	parts, stopParts := context.WithCancel(context.WithoutCancel(ctx))
	defer stopParts()
	parts, b.setIdleTasks = supervise.WithIdle(parts, idleTasksTTL)
	group, failed := errgroup.WithContext(parts)
	for _, task := range maintenance {
		group.Go(func() error { return b.tasks.Every(failed, task.interval, task.name, task.run) })
	}
	group.Go(func() error { return b.tasks.Run(failed, "outages", b.outage.check) })
	group.Go(func() error { return b.logHead.Run(failed) })
	group.Go(func() error { return b.notifier.Run(failed) })
	group.Go(func() error { return b.tail.Run(failed) })
	group.Go(func() error { return b.hub.Run(failed) })
	group.Go(func() error { return b.points.Run(failed) })
	group.Go(func() error { return b.asyncProjections.Run(failed) })
	group.Go(func() error { return b.accessGuard.Run(failed) })
	group.Go(func() error { return migrations.Watch(failed, b.pool) })
	if config.metricsListener != nil {
		group.Go(func() error { return b.serveMetrics(failed, config.metricsListener) })
	}

	// Stopping commands.Run ends the pending long polls, which lets the HTTP server shut down. It has its own context
	// so that push consumers can release their messages first.
	working, stopWorking := context.WithCancel(failed)
	defer stopWorking()
	group.Go(func() error { return b.commands.Run(working) })
	group.Go(func() error { return b.mirrors.run(working) })
	group.Go(func() error { return b.serve(working, config) })
	if config.awaitsRollback {
		group.Go(func() error { b.awaitRollback(working, config); return nil })
	}

	select {
	case <-ctx.Done():
	case <-failed.Done():
	}
	b.logger.Info("stopping")
	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), drainTimeout)
	defer cancel()
	defer time.AfterFunc(cancelRequestsAfter, b.cancelRequests).Stop()
	drained := make(chan error, 1)
	go func() { drained <- b.drain(stopping) }() // from now on, the server accepts no new connections
	b.endSessions(stopping)
	stopWorking()
	err := <-drained
	stopParts()
	return errors.Join(err, group.Wait())
}

// serve serves requests. Clients that connect early wait until the configuration is applied.
func (b *broker) serve(ctx context.Context, config Config) error {
	if err := b.applyConfigFile(ctx, config); err != nil {
		if ctx.Err() != nil {
			err = nil // the broker is shutting down
		}
		return err
	}
	address := config.Listener.Addr()
	if !isLocalOnly(address) && b.scheme == "http" {
		b.logger.Warn("other machines can reach the broker without TLS: tokens and messages are not encrypted", "address", address.String())
	}
	b.logger.Info("leat is serving", "url", urlOf(address, b.scheme), "version", b.version, "log", config.logID)
	if config.AMQPListener != nil {
		b.logger.Info("clients of RabbitMQ are welcome", "address", config.AMQPListener.Addr().String())
		go func() { _ = b.amqp.Serve(config.AMQPListener) }() // endSessions stops the AMQP server
	}
	config.Serving()
	if err := b.httpServer.Serve(config.Listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve HTTP: %w", err)
	}
	return nil
}

// drain waits for in-flight requests to complete. When ctx ends, it disconnects the clients that have not read their
// responses.
func (b *broker) drain(ctx context.Context) error {
	err := b.httpServer.Shutdown(ctx)
	if ctx.Err() == nil {
		return err
	}
	b.logger.Warn("some requests did not end in time, and were cut off", "error", err)
	return b.httpServer.Close()
}

// endSessions ends subscriptions and WebSockets. It cuts off clients that do not close their
// connection within half of shutdownTimeout.
func (b *broker) endSessions(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, shutdownTimeout/2)
	defer cancel()
	if err := errors.Join(b.api.Shutdown(ctx), b.amqp.Shutdown(ctx)); err != nil {
		b.logger.Info("some connections did not close in time, and were cut off", "error", err)
	}
}

// prepareDatabase makes the database ready for the first request.
func (b *broker) prepareDatabase(ctx context.Context, config Config) error {
	if warning, err := untestedPostgresWarning(ctx, b.pool); err != nil {
		return fmt.Errorf("read the version of PostgreSQL: %w", err)
	} else if warning != "" {
		b.logger.Warn(warning)
	}
	if err := finishMove(ctx, b.pool); err != nil {
		return err
	}
	if err := b.store.ExtendLog(ctx); err != nil {
		return fmt.Errorf("make partitions of the log: %w", err)
	}
	if _, err := b.pool.Exec(ctx, markLostVersionsSQL); err != nil { // before any entity can be updated
		return fmt.Errorf("look for versions that were lost in gaps of the log: %w", err)
	}
	b.warnIfSigningStopped(ctx)
	settled, err := b.store.SettledPosition(ctx)
	if err != nil {
		return err
	}
	if settled == 0 && config.Retention == 0 { // the log is still empty
		b.logger.Info("the log keeps every message forever; --log-retention 2160h drops what is older than 90 days and no longer needed")
	}
	// A new epoch waits for open publishing transactions. It is dated back to the server's start, so whatever was served
	// before it would count as lost. Other publishers get their turn in the pause.
	for {
		err = b.store.NoticeRestore(ctx, true)
		if err == nil { // only now, because a restore records the archive that the backup names
			return b.prepareArchive(ctx, config)
		} else if !errors.Is(err, &domain.Error{Code: domain.Busy}) || !supervise.Sleep(ctx, time.Second) {
			return err
		}
	}
}

const markLostVersionsSQL = `-- server.markLostVersions
select leat_core.mark_all_lost_versions()`

// streamsAdapter adapts the subscription hub (replication.Hub) to api.Streams, and records subscriptions to audited streams.
type streamsAdapter struct {
	hub      *replication.Hub
	commands *commands.Broker
	traces   *commands.Traces
}

// Subscribe begins a subscription.
func (s streamsAdapter) Subscribe(ctx context.Context, request domain.SubscribeRequest) (api.Subscription, error) {
	read := commands.Read{
		Actor: request.Actor, Request: "subscribe", Channels: []string{request.Stream}, From: int64(request.Start.Offset),
		Selection: fmt.Sprintln(request.Start.Kind, request.Start.Time, request.Point, request.Pattern),
	}
	if err := s.commands.AuditRead(ctx, read); err != nil {
		return nil, err
	}
	subscription, err := s.hub.Subscribe(ctx, request)
	if err != nil {
		return nil, err
	}
	used := &usageTrackedSubscription{Subscription: subscription, release: s.commands.Use(ctx, request.Stream)}
	if s.traces != nil {
		return tracedSubscription{used, s.traces, request.Stream}, nil
	}
	return used, nil
}

// usageTrackedSubscription marks its stream as in use while it is open.
type usageTrackedSubscription struct {
	api.Subscription
	release func()
}

// Close closes the subscription and stops marking the stream as in use.
func (s *usageTrackedSubscription) Close() {
	s.release()
	s.Subscription.Close()
}

// tailStatusOf converts the state of the tail (the feed of new stream messages) to its API type.
func tailStatusOf(s replication.State, walEnd uint64) api.Tail {
	tail := api.Tail{
		Mode:       string(s.Mode),
		Since:      s.Since.UTC(),
		Decoder:    s.Decoder,
		Reason:     s.Reason,
		Slot:       s.Slot,
		Reconnects: s.Reconnects,
	}
	if s.Slot != "" {
		tail.ReceivedLSN = s.Received.String()
		tail.LagBytes = max(0, int64(walEnd)-int64(s.Received))
	}
	return tail
}

// newBrokerID returns an ID that begins with the host name, so that an operator can tell where a broker runs. The random part
// keeps brokers of one host apart, and a restarted broker from its predecessor.
func newBrokerID() string {
	host, _ := os.Hostname() // on error, the random part is enough
	return strings.ToValidUTF8(host, "") + "-" + rand.Text()[:10]
}
