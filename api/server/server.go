package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"leat/api/internal/manualtasks"
	"leat/eventstore"
	"leat/migrations/pgserver"
)

const (
	// shutdownTimeout is the time in which the broker finishes its requests. A private PostgreSQL may then take as long again.
	shutdownTimeout = 10 * time.Second
	// abandonAfter is how long shutdown waits for all parts of the broker. They stop only after the requests, and the final
	// export of telemetry follows.
	abandonAfter = shutdownTimeout + 5*time.Second
	// cancelRequestsAfter is how long shutdown waits before it cancels in-flight requests, such as statements blocked on a
	// lock, so that their callers still get a response.
	cancelRequestsAfter = 8 * time.Second
	// drainTimeout is how long shutdown waits before it disconnects clients that do not read their responses.
	drainTimeout = 9 * time.Second
)

// gcBallastBytes is the size of an allocation that is never used, and so needs no real memory. The garbage
// collector runs each time that the heap has doubled. Without ballast, it would run after every 3 MB.
const gcBallastBytes = 32 << 20

// Run runs a broker until ctx ends. Then it stops the parts in an order in which no message is lost. It closes
// the listeners in config before it returns, also if the broker cannot start. It calls config.Serving once the broker is
// ready for requests. A private PostgreSQL needs the server's programs to be installed.
//
// Run changes two settings of the whole process. It puts Gin into release mode, and it sets Go's memory limit to about 75%
// of the memory of the container or systemd unit, unless GOMEMLIMIT or debug.SetMemoryLimit has set a limit already.
func Run(ctx context.Context, config Config) error {
	defer config.closeListeners()
	if debug.SetMemoryLimit(-1) == math.MaxInt64 { // no ballast if GOMEMLIMIT is set, since it would count towards that limit
		defer runtime.KeepAlive(make([]byte, gcBallastBytes))
		debug.SetMemoryLimit(heapLimit(os.DirFS("/")))
	}
	config = config.withDefaults()
	if err := errors.Join(config.Issuer.Check(), config.checkSigningKey(), config.checkArchive(), config.checkDatabases()); err != nil {
		return err
	}
	if config.Configuration != "" {
		file, err := readConfiguration(config.Configuration)
		if err != nil {
			return err
		}
		config.parsedConfigFile = file
	}
	// Bind the address first, so that a second broker on the same address fails before it starts a database.
	if config.Listener == nil {
		listener, err := listen(ctx, "--listen", config.Listen)
		if err != nil {
			return err
		}
		config.Listener = listener
	}
	if config.AMQPListener == nil && config.AMQP != "" {
		listener, err := listen(ctx, "--amqp", config.AMQP)
		if err != nil {
			return err
		}
		config.AMQPListener = listener
	}
	if config.MetricsListen != "" {
		listener, err := listen(ctx, "--metrics-listen", config.MetricsListen)
		if err != nil {
			return err
		}
		config.metricsListener = listener
	}
	if config.TLSCert != "" || config.TLSKey != "" || config.TLSClientCA != "" {
		secure, err := newCertificateReloader(config)
		if err != nil {
			return err
		}
		config.Listener = tls.NewListener(config.Listener, secure.config())
		if config.AMQPListener != nil {
			config.AMQPListener = tls.NewListener(config.AMQPListener, secure.config())
		}
	}
	return withDatabase(ctx, config, runWithShutdownTimeout)
}

// closeListeners closes the caller's listeners, and those that Run has opened.
func (c *Config) closeListeners() {
	for _, listener := range []net.Listener{c.Listener, c.AMQPListener, c.metricsListener} {
		if listener != nil {
			_ = listener.Close() // a graceful shutdown has already closed it
		}
	}
}

// listen opens the address that a flag of leat serve names.
func listen(ctx context.Context, flag, address string) (net.Listener, error) {
	network := "tcp"
	if path, found := strings.CutPrefix(address, "unix:"); found {
		network, address = "unix", path
		removeStaleSocket(ctx, path)
	} else if _, _, err := net.SplitHostPort(address); err != nil {
		return nil, fmt.Errorf("parse listen address: %w", err)
	}
	listener, err := new(net.ListenConfig).Listen(ctx, network, address)
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fmt.Errorf("listen on %s: another program uses the address: stop it, or choose another one with %s", address, flag)
	}
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", address, err)
	}
	return listener, nil
}

// removeStaleSocket removes the socket of a broker that was killed.
func removeStaleSocket(ctx context.Context, path string) {
	info, err := os.Lstat(path)
	if err != nil || info.Mode()&os.ModeSocket == 0 {
		return
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err == nil {
		_ = conn.Close()
	} else if errors.Is(err, syscall.ECONNREFUSED) {
		_ = os.Remove(path) // if the removal fails, listening on the socket reports the error
	}
}

func (c *Config) scheme() string {
	if c.TLSCert != "" {
		return "https"
	}
	return "http"
}

// requiresAuth reports whether the broker must require credentials even without users, as it must if other machines can reach it.
func (c *Config) requiresAuth() bool {
	return c.RequireAuth || !isLocalOnly(c.Listener.Addr()) || c.AMQPListener != nil && !isLocalOnly(c.AMQPListener.Addr())
}

// isLocalOnly reports whether only programs of this machine can reach an address.
func isLocalOnly(address net.Addr) bool {
	tcp, ok := address.(*net.TCPAddr)
	return !ok || tcp.IP.IsLoopback()
}

// withDatabase calls run with the configured database, or with a private PostgreSQL if there is none.
func withDatabase(ctx context.Context, config Config, run func(context.Context, Config, *pgserver.Server) error) error {
	if config.DatabaseURL != "" {
		return run(ctx, config, nil)
	}
	data, err := filepath.Abs(config.Data)
	if err != nil {
		return fmt.Errorf("resolve data folder: %w", err)
	}
	fresh := isNewInstallation(data)
	database, err := pgserver.Start(ctx, pgserver.Config{DataDir: data, Logger: config.Logger, ReplaceLost: config.restoring})
	if err != nil {
		return fmt.Errorf("start PostgreSQL: %w", err)
	}
	defer func() {
		stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
		defer cancel()
		if err := database.Stop(stopping); err != nil {
			config.Logger.Error("stop PostgreSQL", "error", err)
		}
	}()
	if _, err := database.AdmitApplications(ctx); err != nil { // the broker itself does not need that URL
		config.Logger.Warn("the URL for applications in application.url may not work", "error", err)
	}
	if err := config.useDataDirSigningKey(data, fresh); err != nil {
		return err
	}
	watching, stopWatching := context.WithCancel(ctx)
	defer stopWatching()
	var group errgroup.Group
	group.Go(func() error { return database.Run(watching) })
	config.DatabaseURL = database.URL()
	config.DirectURL = database.URL()
	err = run(ctx, config, database)
	stopWatching()
	return errors.Join(err, group.Wait())
}

// runWithShutdownTimeout runs the broker on config's database until ctx ends. If shutdown times out, it returns while parts of the
// broker are still running. The private argument is the PostgreSQL server that the broker started itself, or nil.
func runWithShutdownTimeout(ctx context.Context, config Config, private *pgserver.Server) error {
	ended := make(chan error, 1)
	go func() { ended <- runBroker(ctx, config, private) }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-ended:
		return err
	case <-time.After(abandonAfter):
		return fmt.Errorf("stop the broker: parts of it still worked after %v", abandonAfter)
	}
}

// runBroker starts and runs the broker. An upgrade permanently locks out brokers of earlier releases, so every startup step
// that can fail must come before it or be part of dryRunStartup.
func runBroker(ctx context.Context, config Config, private *pgserver.Server) error {
	telemetry, err := newTelemetry(ctx, config)
	if err != nil {
		return err
	}
	defer telemetry.stop(context.WithoutCancel(ctx))
	if config.Copy {
		if err := runStartupStep(ctx, config, "mark the database as a copy", func() error { return markCopy(ctx, config) }); err != nil {
			return fmt.Errorf("--copy: %w", err)
		}
	}
	var (
		gate     restoreGate
		database *pgxpool.Config
	)
	err = runStartupStep(ctx, config, "migrate the schema", func() (err error) {
		if database, err = poolConfig(ctx, config, &gate); err == nil {
			config.schemaUpgraded, err = upgradeSchema(ctx, config)
		}
		return err
	})
	if err != nil {
		return err
	}
	pool, err := pgxpool.NewWithConfig(ctx, database)
	if err != nil {
		return err
	}
	defer pool.Close()
	var replica *eventstore.Replica
	if config.ReplicaURL != "" {
		if replica, err = openReplica(ctx, pool, config); err != nil {
			return err
		}
		defer replica.Close()
	}
	if config.logID, err = ensureLogID(ctx, pool); err != nil {
		return err
	}
	ctx, gate.stopBroker = context.WithCancelCause(ctx)
	defer gate.stopBroker(nil)
	gate.logID = config.logID
	b := newBroker(pool, replica, config, private, telemetry)
	b.tasks.Manual = manualtasks.From(ctx)
	if err := b.enableArchiveFallback(ctx, config.Archive); err != nil {
		return err
	}
	if err := runStartupStep(ctx, config, "prepare the log and the views", func() error { return b.prepareDatabase(ctx, config) }); err != nil {
		return err
	}
	gate.store.Store(b.store)
	if err := runStartupStep(ctx, config, "load users and tokens", func() error { return b.prepareAccess(ctx, config) }); err != nil {
		return err
	}
	if config.revertedConfiguration, config.awaitsRollback, err = b.findRevertedConfiguration(ctx, config); err != nil {
		return err
	}
	err = b.runRecorded(ctx, config)
	if cause := context.Cause(ctx); errors.Is(cause, errLogIDMismatch) {
		return cause
	}
	return err
}
