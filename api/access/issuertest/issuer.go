// Package issuertest provides a small OIDC issuer for tests. It has no login form: every browser is logged in as
// Issuer.Person.
//
// This package is not part of Leat's public API, and may change in any release.
package issuertest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"
	"golang.org/x/oauth2"
)

// Claims are the claims of a token.
type Claims map[string]any

// Issuer is a running issuer. Its only client id is leat.
type Issuer struct {
	URL    string       // a different site than 127.0.0.1, so that redirects to a broker are cross-site
	Secret string       // of the client; "" for a public one
	Person Claims       // the claims of the person that logs in with a browser
	Asked  atomic.Int64 // number of requests for the keys
	Away   atomic.Bool  // simulates an outage: all requests fail
	Page   atomic.Bool  // send the browser back through an HTML page instead of a redirect

	server             *httptest.Server
	mu                 sync.Mutex
	key                *ecdsa.PrivateKey
	discoveryServer    oidctest.Server
	authRequestsByCode map[string]url.Values // authorization requests by code
}

// New starts an issuer.
func New() *Issuer {
	i := &Issuer{authRequestsByCode: map[string]url.Values{}}
	i.server = httptest.NewServer(i)
	i.URL = strings.Replace(i.server.URL, "127.0.0.1", "localhost", 1)
	i.discoveryServer.SetIssuer(i.URL)
	i.Rotate()
	return i
}

// Close stops the issuer.
func (i *Issuer) Close() { i.server.Close() }

// Rotate replaces the key.
func (i *Issuer) Rotate() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.key, _ = ecdsa.GenerateKey(elliptic.P256(), rand.Reader) // key generation cannot fail
	i.discoveryServer.PublicKeys = []oidctest.PublicKey{{PublicKey: i.key.Public(), KeyID: rand.Text(), Algorithm: oidc.ES256}}
}

// Token signs a token that is valid for an hour. The given claims override the defaults.
func (i *Issuer) Token(claims Claims) string {
	all := Claims{"iss": i.URL, "aud": "leat", "sub": "4711", "exp": time.Now().Add(time.Hour).Unix()}
	maps.Copy(all, claims)
	data, err := json.Marshal(all)
	if err != nil {
		panic(err) // a bug in the test
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	return oidctest.SignIDToken(i.key, i.discoveryServer.PublicKeys[0].KeyID, oidc.ES256, string(data))
}

// ServeHTTP serves the OIDC endpoints for brokers and browsers.
func (i *Issuer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case i.Away.Load():
		http.Error(w, "away", http.StatusBadGateway)
	case r.URL.Path == "/auth":
		i.handleAuthorize(w, r)
	case r.URL.Path == "/token":
		i.handleTokenExchange(w, r)
	default:
		if r.URL.Path == "/keys" {
			i.Asked.Add(1)
		}
		i.mu.Lock()
		defer i.mu.Unlock()
		i.discoveryServer.ServeHTTP(w, r)
	}
}

// handleAuthorize redirects the browser back with an authorization code and some vendor-specific parameters.
func (i *Issuer) handleAuthorize(w http.ResponseWriter, r *http.Request) {
	asked := r.URL.Query()
	if asked.Get("client_id") != "leat" || asked.Get("response_type") != "code" || asked.Get("code_challenge_method") != "S256" {
		http.Error(w, "wrong client", http.StatusBadRequest)
		return
	}
	code := rand.Text()
	i.mu.Lock()
	i.authRequestsByCode[code] = asked
	i.mu.Unlock()
	back := url.Values{"code": {code}, "state": asked["state"], "session_state": {"x"}, "iss": {i.URL}}
	address := asked.Get("redirect_uri") + "?" + back.Encode()
	if i.Page.Load() {
		w.Header().Set("Content-Type", "text/html")
		_, _ = fmt.Fprintf(w, "<script>location = %q</script>", address) //nolint:gosec // only tests have this issuer
		return
	}
	http.Redirect(w, r, address, http.StatusFound) //nolint:gosec // the same
}

// handleTokenExchange redeems a single-use authorization code for a token.
func (i *Issuer) handleTokenExchange(w http.ResponseWriter, r *http.Request) {
	code := r.PostFormValue("code")
	i.mu.Lock()
	asked, found := i.authRequestsByCode[code]
	delete(i.authRequestsByCode, code)
	i.mu.Unlock()
	_, secret, _ := r.BasicAuth()
	w.Header().Set("Content-Type", "application/json")
	if !found || secret != i.Secret || asked.Get("redirect_uri") != r.PostFormValue("redirect_uri") ||
		asked.Get("code_challenge") != oauth2.S256ChallengeFromVerifier(r.PostFormValue("code_verifier")) {
		w.WriteHeader(http.StatusBadRequest)
		_, _ = w.Write([]byte(`{"error":"invalid_grant"}`))
		return
	}
	claims := Claims{"nonce": asked.Get("nonce")}
	maps.Copy(claims, i.Person)
	response, _ := json.Marshal(map[string]string{"access_token": "opaque", "token_type": "Bearer", "id_token": i.Token(claims)})
	_, _ = w.Write(response)
}
