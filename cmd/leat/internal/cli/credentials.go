package cli

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"

	"leat/eventstore/literal"
)

// tokenVariable has the token. There is no such flag, because other users of the machine can see flags.
const tokenVariable = variablePrefix + "TOKEN"

// Environment variables for the TLS files: additional trusted CAs, and the client certificate and key.
const (
	caFileVariable     = variablePrefix + "CA_FILE"
	clientCertVariable = variablePrefix + "CLIENT_CERT"
	clientKeyVariable  = variablePrefix + "CLIENT_KEY"
)

// tlsConfig loads the CA and client certificate files named by the environment variables, falling back to the saved CLI
// context. It returns nil if none are configured.
func tlsConfig(saved *savedContext) (*tls.Config, error) {
	authorities := os.Getenv(caFileVariable)
	cert := os.Getenv(clientCertVariable)
	key := os.Getenv(clientKeyVariable)
	ofAuthorities := caFileVariable
	ofPair := clientCertVariable + " and " + clientKeyVariable
	if authorities == "" {
		authorities = saved.CAFile
		ofAuthorities = "the CA file of the context"
	}
	if cert == "" && key == "" {
		cert = saved.ClientCert
		key = saved.ClientKey
		ofPair = "the certificate of the context"
	}
	if authorities == "" && cert == "" && key == "" {
		return nil, nil
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if authorities != "" {
		text, err := literal.ReadFile(authorities)
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", ofAuthorities, err)
		}
		if config.RootCAs, err = x509.SystemCertPool(); err != nil {
			config.RootCAs = x509.NewCertPool()
		}
		if !config.RootCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("read %s: %s has no certificate in PEM", ofAuthorities, authorities)
		}
	}
	if cert != "" || key != "" {
		own, err := literal.KeyPair(cert, key)
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", ofPair, err)
		}
		config.Certificates = []tls.Certificate{own}
	}
	return config, nil
}
