package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lmittmann/tint"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	httpapi "leat/api/http"
	"leat/api/server"
	"leat/eventstore/literal"
	"leat/replication"
)

func serveCommand(c *cli) *cobra.Command {
	var config server.Config
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run a broker; without --database-url, it starts an embedded PostgreSQL",
	}
	flags := cmd.Flags()
	flags.StringVar(&config.Listen, "listen", "127.0.0.1:8080", "address of the HTTP API, or unix: and the path of a socket; if other machines can reach it, requests need credentials")
	flags.StringVar(&config.AMQP, "amqp", "", "another address, such as 127.0.0.1:5672, for clients of RabbitMQ (AMQP 0-9-1); with --tls-cert, it needs TLS")
	flags.StringVar(&config.MetricsListen, "metrics-listen", "", "another address, for Prometheus in a private network: it serves GET /metrics without credentials, and nothing else")
	flags.StringVar(&config.TLSCert, "tls-cert", "", "PEM file with the broker's TLS certificate; reloaded when it changes")
	flags.StringVar(&config.TLSKey, "tls-key", "", "file with the certificate's private key")
	flags.StringVar(&config.TLSClientCA, "tls-client-ca", "", "PEM file with client CAs for mutual TLS; a certificate authenticates the user with its common name")
	flags.Var(newParsedFlag(&config.Issuer.URL, "", parseIssuer), "oidc-issuer", "URL of the OIDC issuer for single sign-on; its tokens have the rights of the users with one of their claims")
	flags.StringVar(&config.Issuer.Client, "oidc-client", "leat", "OIDC client ID; tokens must have it as an audience")
	flags.StringVar(&config.Issuer.Audiences, "oidc-audiences", "", "audiences that bearer tokens may have instead of the client ID, as with Okta and Auth0, separated by commas")
	flags.StringVar(&config.Issuer.AccessClients, "oidc-access-clients", "", "client IDs whose access tokens need no audience, as with Amazon Cognito, separated by commas")
	flags.StringVar(&config.Issuer.SecretFile, "oidc-secret-file", "", "file with the OIDC client secret, if any; browsers need it to log in")
	flags.StringVar(&config.Issuer.Name, "oidc-name", "sub", "claim that identifies users in the log, such as email; with several, separated by commas, the first that a token has")
	flags.StringVar(&config.Issuer.Scopes, "oidc-scopes", "", "scopes that browsers request besides openid, separated by commas (default: profile, email and groups, if the issuer offers them)")
	flags.StringVar(&config.Issuer.CAFile, "oidc-ca", "", "PEM file with the CA of the issuer's certificate, trusted besides the system's")
	flags.StringVar(&config.Issuer.TokenFile, "oidc-token-file", "", "file with a bearer token for fetching the issuer's keys, as the API server of Kubernetes requires")
	flags.StringVar(&config.Configuration, "config", "", "file that declares channels and more, as for leat config; a new file is applied once, and an earlier one again if no running broker has another file and no person has applied the later one")
	flags.BoolVar(&config.RequireAuth, "require-auth", false, "require credentials from the first start, also on loopback or a Unix socket, as behind a proxy")
	flags.StringVar(&config.TokenFile, "token-file", "", "file for the token of the first administrator; the broker makes this user if it requires credentials and there are no users. A takeover that leaves no administrator's credentials writes a new token here (default: admin.token in --data)")
	flags.StringVar(&config.Data, "data", "data", "data directory of the embedded PostgreSQL")
	flags.StringVar(&config.DatabaseURL, "database-url", "", "URL of an existing PostgreSQL, version 15 or newer, instead of an embedded one; file:PATH reads the URL from a file, whose password may change")
	flags.StringVar(&config.DirectURL, "direct-url", "", "URL of the same database without a transaction pooler, for migrations, replication and LISTEN (default: --database-url)")
	flags.StringVar(&config.ReplicaURL, "replica-url", "", "URL of a read replica for audits and other log-only queries; they fall back to the primary while it is unavailable or lagging")
	flags.BoolVar(&config.Copy, "copy", false, "mark the database as a copy, as for a drill or a clone: it writes nothing to its original's mirrors and archives "+
		"until leat archive --takeover; refused if other brokers serve it")
	flags.Var(newParsedFlag(&config.Tail, server.TailAuto, oneOf(server.TailAuto, server.TailWAL, server.TailNotify)), "tail",
		"how the broker learns of new messages in streams: wal (from the write-ahead log), notify (by LISTEN), or auto: wal while streams are read and the server allows it")
	flags.Var(newParsedFlag(&config.Decoder, replication.PgOutput, oneOf(replication.PgOutput, replication.Wal2JSON)), "decoder",
		"logical decoding output plugin: pgoutput or wal2json")
	projections := flags.Bool("projections", true, "compute the statistics and other projections; one broker of a database is enough")
	flags.Var(newParsedFlag(&config.Origins, "", listParser(httpapi.ParseOrigins)), "allow-origin", "origins whose pages may subscribe and consume, such as "+
		"https://shop.example or http://localhost:*, separated by commas; default: the broker's own host")
	flags.Var(newParsedFlag(&config.Hosts, "", listParser(httpapi.ParseHosts)), "allow-host", "host names or IP addresses by which direct requests may reach a broker without users, such as leat.example, "+
		"separated by commas; localhost and loopback addresses always work")
	flags.Var(newParsedFlag(&config.Seal, "0", parseAge), "seal", "maximum age of an unsealed event, such as 1m; 0 disables sealing. With a signing key, the default is 1m")
	flags.StringVar(&config.SigningKey, "signing-key", "", "file with the keys that sign checkpoints, from leat signing-key create "+
		"(default: signing.key in --data, which a new installation gets; none with --database-url)")
	flags.Var(newParsedFlag(&config.Retention, "0", parseAge), "log-retention", "minimum retention of log events, such as 2160h; the broker drops older partitions "+
		"when nothing needs them any more (see leat log partitions); 0: forever")
	flags.Var(newParsedFlag(&config.StatsRetention, "400d", parsePositiveAge), "stats-retention", "with --log-retention: minimum retention of the hourly counts "+
		"into which the statistics of dropped events are rolled up")
	flags.Var(newParsedFlag(&config.Partition, "0", parseAge), "log-partition-age", "how long new events go to the same partition of the log; "+
		"0: a quarter of --log-retention, from an hour to a week; retention drops whole partitions, and a partition also ends when it is full")
	flags.Var(newParsedFlag(&config.InputBudget, "96MiB", parseInputBudget), "input-budget", "limit on in-flight input across all connections; "+
		"one AMQP connection may use half of it")
	flags.Var(newParsedFlag(&config.DiskBudget, "0", parseBytes), "disk-budget", "maximum database size, such as 200GB; "+
		"0: as large as the disk of the embedded PostgreSQL, or unlimited on another server")
	flags.Var(newParsedFlag(&config.DiskReserve, "5", parsePercent), "disk-reserve", "percent of the disk, but 1 to 4 GiB, or of the budget, that must stay free; "+
		"the broker refuses publishes while less is free")
	flags.BoolVar(&config.Archived, "log-retention-archived", false, "with --log-retention: drop only events that some archive has, even if there is no nightly or continuous archive to wait for")
	flags.StringVar(&config.Archive, "archive", "", "archive the log continuously to this directory or s3://bucket/prefix; "+
		"retention on all brokers of the database then drops only what is archived, until one starts with --archive off")
	flags.Var(newParsedFlag(&config.ArchiveInterval, "1h", parseAge), "archive-interval", "with --archive: how long an event waits for the archive at most; each run adds a file")
	var level slog.Level
	flags.Var(newParsedFlag(&level, "info", parseLevel), "log-level", "log level: debug, info, warn or error; debug includes every request")
	bindFlagsToEnv(flags, "config", "listen", "amqp", "metrics-listen", "require-auth", "token-file", "tls-cert", "tls-key", "tls-client-ca", "oidc-issuer", "oidc-client", "oidc-audiences", "oidc-access-clients", "oidc-secret-file", "oidc-name", "oidc-scopes", "oidc-ca", "oidc-token-file",
		"data", "database-url", "direct-url", "replica-url", "copy", "tail", "decoder", "projections", "allow-origin", "allow-host",
		"seal", "signing-key", "log-retention", "stats-retention", "log-partition-age", "input-budget", "disk-budget", "disk-reserve", "log-retention-archived", "archive", "archive-interval", "log-level")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		config.NoSeal = flags.Changed("seal") || os.Getenv("LEAT_SEAL") != ""
		config.Idle = !*projections
		config.Logger = newLogger(c.logOutput, level)
		config.Version = version
		config.Serving = systemdNotifier(config.Logger)
		if config.DatabaseURL == "" && config.ReplicaURL == "" { // a replica may need PGPASSFILE
			ignoreLibpqVariables()
		}
		if config.Archive != "" && !strings.EqualFold(config.Archive, server.ArchiveOff) {
			paceCollector(cmd.Context())
		}
		return server.Run(cmd.Context(), config)
	}
	return cmd
}

// oneOf makes a parser that accepts only these words.
func oneOf(words ...string) func(string) (string, error) {
	return func(text string) (string, error) {
		if text = literal.Keyword(text, words...); !slices.Contains(words, text) {
			return "", fmt.Errorf("must be one of %s", strings.Join(words, ", "))
		}
		return text, nil
	}
}

func parseIssuer(text string) (string, error) {
	if u, err := url.Parse(text); text != "" && (err != nil || u.Host == "" || u.Scheme != "https" && u.Scheme != "http") {
		return "", fmt.Errorf("%q is not a URL such as https://login.example", text)
	}
	return text, nil
}

func parseLevel(text string) (level slog.Level, err error) {
	if err = level.UnmarshalText([]byte(strings.Replace(strings.ToLower(strings.TrimSpace(text)), "warning", "warn", 1))); err != nil {
		err = errors.New("must be one of debug, info, warn and error")
	}
	return level, err
}

// listParser makes a parser for values that are separated by commas.
func listParser[T any](parse func([]string) (T, error)) func(string) (T, error) {
	return func(text string) (T, error) { return parse(literal.List(text)) }
}

// parseAge parses a duration that may be 0.
func parseAge(text string) (time.Duration, error) { return rejectNegative(literal.Duration(text)) }

func parsePositiveAge(text string) (time.Duration, error) {
	age, err := literal.Duration(text)
	if err == nil && age <= 0 {
		err = errors.New("must be positive")
	}
	return age, err
}

func parseBytes(text string) (int64, error) { return rejectNegative(literal.Size(text)) }

func rejectNegative[T ~int64](value T, err error) (T, error) {
	if value < 0 {
		err = errors.New("must not be negative")
	}
	return value, err
}

func parseInputBudget(text string) (int64, error) {
	size, err := literal.Size(text)
	if err == nil && (size < 32<<20 || size > 1<<40) { // at least 32 MiB, so that the largest message fits into half of the budget
		err = errors.New("must be from 32MiB to 1TiB")
	}
	return size, err
}

func parsePercent(text string) (int, error) {
	percent, err := strconv.Atoi(strings.Trim(text, "% "))
	if err != nil || percent < 1 || percent > 99 {
		return 0, fmt.Errorf("%q is not a number from 1 to 99", text)
	}
	return percent, nil
}

// newLogger makes a logger for a stream. It writes text to a terminal, and JSON otherwise.
func newLogger(to io.Writer, level slog.Level) *slog.Logger {
	if file, ok := to.(*os.File); ok && term.IsTerminal(int(file.Fd())) {
		return slog.New(tint.NewTextHandler(to, &tint.Options{Level: level, TimeFormat: time.TimeOnly}))
	}
	return slog.New(slog.NewJSONHandler(to, &slog.HandlerOptions{Level: level, ReplaceAttr: readableDuration}))
}

// readableDuration writes a duration as 1.5s, because slog writes a number of nanoseconds without the
// unit.
func readableDuration(_ []string, a slog.Attr) slog.Attr {
	if a.Value.Kind() == slog.KindDuration {
		a.Value = slog.StringValue(a.Value.Duration().String())
	}
	return a
}

// systemdNotifier returns a function that sends the readiness notification for Type=notify units. It unsets the socket
// variable, because child processes such as PostgreSQL would otherwise notify too.
func systemdNotifier(log *slog.Logger) func() {
	const variable = "NOTIFY_SOCKET"
	socket := os.Getenv(variable)
	_ = os.Unsetenv(variable) // it fails only for an invalid name
	return func() {
		if socket == "" {
			return
		}
		conn, err := new(net.Dialer).DialContext(context.Background(), "unixgram", socket)
		if err == nil {
			defer conn.Close()
			_, err = conn.Write([]byte("READY=1"))
		}
		if err != nil {
			log.Error("tell systemd that the broker serves", "error", err)
		}
	}
}
