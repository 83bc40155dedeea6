package server

import (
	"log/slog"
	"net"
	"path/filepath"
	"time"

	"leat/api"
	"leat/api/access"
	httpapi "leat/api/http"
	"leat/api/internal/tokentext"
	"leat/eventstore/domain"
	"leat/replication"
)

// Values of Config.Tail.
const (
	TailAuto   = "auto"
	TailWAL    = "wal"
	TailNotify = "notify"
)

const (
	week                  = 7 * 24 * time.Hour
	defaultStatsRetention = 400 * 24 * time.Hour // a year, and the time to audit it
)

// Config has the settings of a broker. With the zero value, the broker serves on 127.0.0.1:8080 and
// has a private PostgreSQL in the folder data.
type Config struct {
	Listen          string          // host:port or unix:/path; default 127.0.0.1:8080
	Listener        net.Listener    // used instead of Listen if set; Run closes it
	AMQP            string          // listen address for AMQP 0-9-1 clients; default: none
	AMQPListener    net.Listener    // used instead of AMQP if set; Run closes it
	MetricsListen   string          // another address, which serves only GET /metrics, without credentials; default: none
	Data            string          // folder of the private PostgreSQL; default data
	DatabaseURL     string          // an existing server instead of the private one
	DirectURL       string          // the same server without a transaction pooler; default DatabaseURL
	ReplicaURL      string          // a standby for queries that read only the log; default: the primary
	Copy            bool            // marks the database as a copy, whose original's mirrors and archives wait for a takeover
	Configuration   string          // file that declares channels and more, see api.Configuration; it is applied once; default: none
	RequireAuth     bool            // requests need credentials from the first start, also on loopback
	TokenFile       string          // where the token of the first administrator is written; default admin.token in Data
	TLSCert         string          // file with the certificate, for HTTPS; default: HTTP
	TLSKey          string          // file with the certificate's private key
	TLSClientCA     string          // file with the CAs of client certificates; default: none
	Issuer          access.Issuer   // OIDC issuer for single sign-on; default: none
	Hosts           []string        // host names of the broker, besides localhost and loopback addresses
	Origins         httpapi.Origins // sites whose pages may subscribe and consume; default: the broker's own host
	Tail            string          // how the broker learns of new messages in streams; default TailAuto: from the write-ahead log while streams are read
	Decoder         string          // output plugin for the write-ahead log; default PostgreSQL's own, pgoutput
	Retention       time.Duration   // minimum time that the log keeps events; default forever
	StatsRetention  time.Duration   // minimum time that the hourly statistics of dropped events are kept; default 400 days
	Partition       time.Duration   // how long new events go to the same partition of the log; default a quarter of Retention, from an hour to a week
	InputBudget     int64           // memory limit for input being read or stored, over all transports; default 96 MiB
	DiskBudget      int64           // size limit of the database in bytes; default: the disk of a private PostgreSQL, no limit for another server
	DiskReserve     int             // percent of the disk or DiskBudget kept free (limits: minDiskReserve, maxDiskReserve); default 5
	Archived        bool            // with Retention: keep events that are not in an archive
	Archive         string          // directory or s3://bucket/prefix to which the log is archived continuously, or ArchiveOff; default: this broker does not archive
	ArchiveInterval time.Duration   // maximum delay before an event is archived; default an hour
	Seal            time.Duration   // maximum delay until an event is hash-chained; default: a minute with a signing key, else never
	NoSeal          bool            // disables the hash-chaining of the log that a signing key turns on by default
	SigningKey      string          // checkpoint key file; default signing.key in Data, created with a new private PostgreSQL
	Idle            bool            // leave the projections to other brokers of the database
	Serving         func()          // called when the broker starts serving requests; default: none
	Logger          *slog.Logger    // default slog.Default()
	Version         string          // version in the status; default dev

	parsedConfigFile *api.Configuration // the parsed Configuration file, or nil
	disableArchiving bool               // continuous archiving is to be turned off (Archive was set to ArchiveOff)
	logID            domain.LogID       // the log that the database holds
	schemaUpgraded   bool               // this start upgraded the schema, locking out older brokers
	restoring        bool               // an archive is to fill the database, so the data folder may have lost its own

	revertedConfiguration domain.Position // the config.applied event that parsedConfigFile is to replace, or 0
	awaitsRollback        bool            // parsedConfigFile is an earlier one, but other brokers may still have the later

	metricsListener net.Listener // listens on MetricsListen
}

func (c Config) withDefaults() Config {
	if c.Listen == "" {
		c.Listen = "127.0.0.1:8080"
	}
	if c.Data == "" {
		c.Data = "data"
	}
	if c.TokenFile == "" {
		c.TokenFile = filepath.Join(c.Data, "admin.token")
	}
	if c.Issuer.Client == "" {
		c.Issuer.Client = "leat"
	}
	if c.DirectURL == "" {
		c.DirectURL = c.DatabaseURL
	}
	if c.Partition == 0 {
		c.Partition = week
		if c.Retention > 0 { // retention drops only whole partitions
			c.Partition = min(week, max(c.Retention/4, time.Hour))
		}
	}
	if c.StatsRetention <= 0 {
		c.StatsRetention = defaultStatsRetention
	}
	if c.ArchiveInterval == 0 {
		c.ArchiveInterval = time.Hour
	}
	if c.DiskReserve == 0 {
		c.DiskReserve = 5
	}
	if c.Decoder == "" {
		c.Decoder = replication.PgOutput
	}
	if c.Serving == nil {
		c.Serving = func() {}
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	c.Logger = tokentext.Logger(c.Logger)
	if c.Version == "" {
		c.Version = "dev"
	}
	return c
}
