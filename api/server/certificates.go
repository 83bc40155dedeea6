package server

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"leat/eventstore/literal"
)

// certificateReloader has the certificate of the broker. It reads the files again when they have changed.
type certificateReloader struct {
	files  [3]string // certificate, key, and authorities of clients, which may be ""
	logger *slog.Logger

	mu             sync.Mutex
	loadedVersions [3]fileVersion // versions of the files when they were last read
	current        *tls.Config
}

// fileVersion detects file changes by modification time and size. A half-written file can have the same time as the
// complete one, but not the same size.
type fileVersion struct {
	modTime time.Time
	size    int64
}

func newCertificateReloader(config Config) (*certificateReloader, error) {
	if config.TLSCert == "" || config.TLSKey == "" {
		return nil, errors.New("read the certificate: give both --tls-cert and --tls-key")
	}
	c := &certificateReloader{files: [3]string{config.TLSCert, config.TLSKey, config.TLSClientCA}, logger: config.Logger}
	var err error
	c.loadedVersions = c.fileVersions()
	c.current, err = c.read()
	return c, err
}

// config returns the configuration of the listener.
func (c *certificateReloader) config() *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return c.reloadIfChanged(), nil },
	}
}

// reloadIfChanged returns the current certificate. If the new files are not valid, the old certificate stays.
func (c *certificateReloader) reloadIfChanged() *tls.Config {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.fileVersions()
	if now == c.loadedVersions {
		return c.current
	}
	c.loadedVersions = now
	fresh, err := c.read()
	if err != nil {
		c.logger.Error("the new certificate is not valid, so the old one stays in use", "error", err)
		return c.current
	}
	c.logger.Info("new certificate in use", "file", c.files[0])
	c.current = fresh
	return fresh
}

func (c *certificateReloader) fileVersions() (list [3]fileVersion) {
	for i, file := range c.files {
		if info, err := os.Stat(file); err == nil {
			list[i] = fileVersion{info.ModTime(), info.Size()}
		}
	}
	return list
}

func (c *certificateReloader) read() (*tls.Config, error) {
	own, err := literal.KeyPair(c.files[0], c.files[1])
	if err != nil {
		return nil, fmt.Errorf("read the certificate: %w", err)
	}
	// HTTP/2 is off: it does not support WebSockets here, and does not benefit clients with persistent connections.
	config := &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{own}, NextProtos: []string{"http/1.1"}}
	if c.files[2] == "" {
		return config, nil
	}
	text, err := literal.ReadFile(c.files[2])
	if err != nil {
		return nil, fmt.Errorf("read the authorities of clients: %w", err)
	}
	config.ClientCAs = x509.NewCertPool()
	config.ClientAuth = tls.VerifyClientCertIfGiven
	if !config.ClientCAs.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("read the authorities of clients: %s has no certificate in PEM", c.files[2])
	}
	return config, nil
}

// urlOf returns the URL for clients of this machine.
func urlOf(address net.Addr, scheme string) string {
	if address.Network() == "unix" {
		return "unix:" + address.String()
	}
	return scheme + "://" + address.String()
}
