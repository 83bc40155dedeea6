package sandbox

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/api"
	"leat/api/server"
	"leat/eventstore/pgsession"
	"leat/migrations/pgserver"
)

// Config has the settings of a sandbox.
type Config struct {
	Port    uint16           // port on the loopback address only, as the brokers have no authentication; 0 picks a free one
	Serving func(url string) // called when tests can get brokers
	Logger  *slog.Logger
	Version string
}

const (
	stopTimeout      = 30 * time.Second
	maxBodyBytes     = 32 << 20
	templateDatabase = "sandbox_template"
)

// postgresSettings turn off durability, which tests do not need. They also set the search path, whose default would put an
// application's tables into the schema leat, the name of the user.
var postgresSettings = map[string]string{
	"fsync": "off", "full_page_writes": "off", "max_wal_size": "256MB", "min_wal_size": "32MB",
	"max_connections": "500", "search_path": "public",
}

type sandbox struct {
	Config
	url          string
	postgres     *pgserver.Server
	application  string // URL for applications, of the server's default database
	adminPool    *pgxpool.Pool
	lastBrokerID atomic.Int64 // number of the latest broker
	brokers      sync.Map     // running brokers, by database name
}

// Run serves tests until ctx ends. Then it deletes everything that it has created.
func Run(ctx context.Context, config Config) (err error) {
	listener, err := listen(ctx, config.Port)
	if err != nil {
		return err
	}
	defer listener.Close()
	dir, err := os.MkdirTemp("", "leat-sandbox-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	s := &sandbox{Config: config, url: "http://" + listener.Addr().String()}
	if s.postgres, err = pgserver.Start(ctx, pgserver.Config{DataDir: dir, Settings: postgresSettings, Logger: config.Logger}); err != nil {
		return fmt.Errorf("start PostgreSQL: %w", err)
	}
	defer func() {
		stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		err = errors.Join(err, s.postgres.Stop(stopping))
	}()
	if s.application, err = s.postgres.AdmitApplications(ctx); err != nil {
		return err
	}
	if s.adminPool, err = pgxpool.New(ctx, s.postgres.URL()); err != nil {
		return err
	}
	defer s.adminPool.Close()
	if err := s.createTemplate(ctx); err != nil {
		return fmt.Errorf("create the template database: %w", err)
	}
	return s.serve(ctx, listener)
}

func listen(ctx context.Context, port uint16) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:"+strconv.Itoa(int(port)))
}

func (s *sandbox) createTemplate(ctx context.Context) error {
	if err := s.createDatabase(ctx, templateDatabase, "template0"); err != nil {
		return err
	}
	pool, err := pgsession.Open(ctx, s.databaseURL(templateDatabase))
	if err != nil {
		return err
	}
	defer pool.Close() // PostgreSQL copies only a database without sessions
	if _, err := server.Migrate(ctx, pool, s.Logger); err != nil {
		return err
	}
	_, err = pool.Exec(ctx, shareFixturesSQL)
	return err
}

// shareFixturesSQL lets the application under test use the tables that its test creates through the superuser's URL.
const shareFixturesSQL = `-- sandbox.shareFixtures
alter default privileges in schema public grant all on tables to ` + pgsession.ApplicationRole + `;
alter default privileges in schema public grant all on sequences to ` + pgsession.ApplicationRole + `
`

// createDatabase copies files, which for a small database is faster than the default strategy.
func (s *sandbox) createDatabase(ctx context.Context, name, from string) error {
	_, err := s.adminPool.Exec(ctx, "create database "+name+" template "+from+" strategy file_copy")
	return err
}

func (s *sandbox) databaseURL(name string) string { return withDatabase(s.postgres.URL(), name) }

func withDatabase(server, name string) string {
	address, _ := url.Parse(server) // cannot fail: pgserver built the URL
	address.Path = "/" + name
	return address.String()
}

func (s *sandbox) serve(ctx context.Context, listener net.Listener) error {
	routes := http.NewServeMux()
	routes.Handle("POST /brokers", handler(s.serveBroker))
	routes.Handle("POST /brokers/{name}/{action}", handler(s.handleAction))
	web := &http.Server{Handler: routes, ReadHeaderTimeout: 10 * time.Second, BaseContext: func(net.Listener) context.Context { return ctx }}
	failed := make(chan error, 1)
	go func() { failed <- web.Serve(listener) }()
	s.Serving(s.url)
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}
	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	return web.Shutdown(stopping) // waits for the brokers, which each run within a request
}

// handler serves a request whose body has been read.
type handler func(w http.ResponseWriter, r *http.Request, body []byte) error

// ServeHTTP reports the handler's error as a problem.
func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	problem := &api.Problem{Type: "urn:leat:problem:test_failed", Title: "The test failed", Status: http.StatusConflict, Code: "test_failed"}
	if r.Header.Get("Origin") != "" { // reject browsers, which send Origin with every POST
		problem = api.NewProblem(api.CrossOrigin, "Web pages may not use the sandbox.")
	} else {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBodyBytes))
		if err == nil {
			err = h(w, r, body)
		}
		if err == nil {
			return
		}
		problem.Detail = formatError(err)
	}
	w.Header().Set("Content-Type", api.ContentProblem)
	w.WriteHeader(problem.Status)
	_ = writeJSONLine(w, problem) // the caller may be gone
}

// formatError returns the text of an error, with the individual faults if the broker has listed several.
func formatError(err error) string {
	lines := []string{err.Error()}
	if p, ok := errors.AsType[*api.Problem](err); ok {
		for _, item := range p.Errors {
			if !strings.Contains(p.Detail, item.Detail) {
				lines = append(lines, "  "+strings.TrimSpace(item.Field+" "+item.Detail))
			}
		}
	}
	return strings.Join(lines, "\n")
}

func writeJSONLine(w http.ResponseWriter, value any) error {
	data, err := api.Marshal(value)
	if err == nil {
		_, err = w.Write(append(data, '\n'))
	}
	return err
}
