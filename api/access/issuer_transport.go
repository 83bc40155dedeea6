package access

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"strings"
	"time"

	"leat/eventstore/literal"
)

// Check reports whether the files for the connection to the issuer are usable.
func (i Issuer) Check() error {
	_, err := i.transport()
	if err == nil {
		_, err = i.readBearerToken()
	}
	return err
}

// transport trusts CAFile in addition to the system's CAs. It uses each connection once.
func (i Issuer) transport() (http.RoundTripper, error) {
	if i.CAFile == "" {
		return singleUseTransport{http.DefaultTransport}, nil
	}
	pem, err := literal.ReadFile(i.CAFile)
	if err != nil {
		return nil, fmt.Errorf("read the issuer's CA: %w", err)
	}
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("read the issuer's CA: %s has no PEM certificate", i.CAFile)
	}
	return &http.Transport{
		Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12},
	}, nil
}

// singleUseTransport keeps no connection for a later request. With HTTP/2, one that has gone silent would stay in use after a
// timeout, and requests to an issuer are too rare to gain from reuse.
type singleUseTransport struct{ next http.RoundTripper }

// RoundTrip sends the request, and then closes its connection.
func (t singleUseTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Close = true
	return t.next.RoundTrip(r)
}

func (i Issuer) readBearerToken() (string, error) {
	if i.TokenFile == "" {
		return "", nil
	}
	token, err := literal.ReadFile(i.TokenFile)
	if err != nil {
		return "", fmt.Errorf("read the token for the issuer: %w", err)
	}
	return strings.TrimSpace(string(token)), nil
}

// keyFetchTransport fetches the discovery document and the keys. It is rate-limited, because each wrong token causes a
// request. It reads its files each time, because Kubernetes rotates them.
type keyFetchTransport struct {
	issuer  Issuer
	limiter *limiter
}

// RoundTrip waits for the rate limiter and sends the request.
func (t keyFetchTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	for wait := t.limiter.take(""); wait > 0; wait = t.limiter.take("") {
		<-time.After(wait)
	}
	next, err := t.issuer.transport()
	if err != nil {
		return nil, err
	}
	token, err := t.issuer.readBearerToken()
	if err != nil {
		return nil, err
	}
	if redirected := r.Response != nil; token != "" && r.URL.Scheme == "https" && !redirected {
		r = r.Clone(r.Context())
		r.Header.Set("Authorization", "Bearer "+token)
	}
	return next.RoundTrip(r)
}
