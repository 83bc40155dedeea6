package pgsession

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// credentials are the parts of a configuration that may be rotated, as they were read at one moment.
type credentials struct {
	parsed *pgconn.Config
	server *tls.Config     // verifies the server; empty without TLS
	client tls.Certificate // empty if there is none, or if only pgx can load it

	tlsParameters map[string]string
}

// readCredentials parses a connection string, and reads all the files that it depends on.
func readCredentials(source string) (url string, _ *credentials, err error) {
	if url, err = normalize(source); err != nil {
		return "", nil, err
	}
	parsed, err := pgconn.ParseConfig(url)
	if err == nil && parsed.RuntimeParams["hostaddr"] != "" && strings.HasPrefix(parsed.Host, "/") { // no host name, so pgx chose a socket
		url = withParameter(url, "host="+parsed.RuntimeParams["hostaddr"])
		parsed, err = pgconn.ParseConfig(url)
	}
	if err != nil {
		return "", nil, err
	}
	if mayLeakPassword(parsed) {
		return "", nil, errMalformed
	}
	read := &credentials{parsed: parsed, server: &tls.Config{}, tlsParameters: readTLSParameters(url)}
	if all := tlsConfigs(parsed); len(all) > 0 {
		read.server = all[0]
		read.client = loadClientCertificate(read.tlsParameters)
	}
	return url, read, nil
}

// rotateCredentials gives a new connection the current credentials. If the files are unusable, it gets those that were
// current before.
func (c *Config) rotateCredentials(ctx context.Context, config *pgconn.Config) {
	switch changed, err := c.reloadCredentials(ctx, config); {
	case err != nil && ctx.Err() == nil && c.lastReloadError.Swap(err.Error()) != err.Error():
		c.Logger.WarnContext(ctx, "the changed credentials of the database are not usable, so new connections use the earlier ones", "error", err)
	case changed:
		c.lastReloadError.Store("")
		c.Logger.InfoContext(ctx, "new connections use the changed credentials of the database")
	}
	c.currentCredentials.Load().applyTo(config, c.initialCredentials)
}

// reloadCredentials adopts changed credentials once the server has accepted them in a trial connection. A file may be
// half written, or may have a password that the server does not know yet.
func (c *Config) reloadCredentials(ctx context.Context, config *pgconn.Config) (changed bool, err error) {
	last := c.currentCredentials.Load()
	initial := c.initialCredentials.parsed
	_, read, err := readCredentials(c.source)
	switch {
	case err != nil:
		return false, redact(err)
	case !slices.Equal(endpoints(read.parsed), endpoints(initial)) || read.parsed.Database != initial.Database:
		return false, errors.New("they are for other hosts or another database, which needs a restart")
	case read.equal(last):
		return false, nil
	}
	trial := config.Copy()
	trial.AfterConnect = nil
	trial.ValidateConnect = nil
	read.applyTo(trial, c.initialCredentials)
	preferEndpoint(trial, c.primaryTrackerFor(config).lastAddress().endpoint)
	conn, err := pgconn.ConnectConfig(ctx, trial)
	if err != nil {
		return false, err
	}
	_ = conn.Close(ctx) // the trial has succeeded, however the connection ends
	return c.currentCredentials.CompareAndSwap(last, read), nil
}

func (c *credentials) equal(other *credentials) bool {
	return c.sameLogin(other) && c.server.RootCAs.Equal(other.server.RootCAs) &&
		slices.EqualFunc(c.client.Certificate, other.client.Certificate, bytes.Equal)
}

func (c *credentials) sameLogin(other *credentials) bool {
	return c.parsed.User == other.parsed.User && c.parsed.Password == other.parsed.Password
}

// applyTo puts the credentials into the configuration of one connection. It keeps what the program has set itself, unless
// that has been rotated since. It never changes sslmode, so a truncated file cannot switch verification off.
func (c *credentials) applyTo(config *pgconn.Config, initial *credentials) {
	if !c.sameLogin(initial) {
		config.User, config.Password = c.parsed.User, c.parsed.Password
	}
	for _, secure := range tlsConfigs(config) {
		if roots := c.server.RootCAs; roots != nil && !roots.Equal(initial.server.RootCAs) {
			secure.RootCAs = roots
			if secure.VerifyPeerCertificate != nil && c.server.VerifyPeerCertificate != nil { // verify-ca, whose function holds the CAs
				secure.VerifyPeerCertificate = c.server.VerifyPeerCertificate //nolint:gosec // without a session cache, a client never resumes
			}
		}
		if secure.Certificates == nil && c.client.Certificate != nil {
			secure.Certificates = []tls.Certificate{c.client}
		}
	}
}

// tlsConfigs returns the TLS configurations of all hosts.
func tlsConfigs(config *pgconn.Config) []*tls.Config {
	all := []*tls.Config{config.TLSConfig}
	for _, f := range config.Fallbacks {
		all = append(all, f.TLSConfig)
	}
	return slices.DeleteFunc(all, func(secure *tls.Config) bool { return secure == nil })
}

// loadClientCertificate reads sslcert and sslkey, so that the pair can be kept. pgx reads them in each handshake, which
// fails while only one of them has been replaced. A key that is encrypted is left to pgx.
func loadClientCertificate(given map[string]string) tls.Certificate {
	certificate := cmp.Or(given["sslcert"], homeFile(".postgresql/postgresql.crt"))
	pair, _ := tls.LoadX509KeyPair(certificate, cmp.Or(given["sslkey"], homeFile(".postgresql/postgresql.key"))) // empty on an error
	return pair
}
