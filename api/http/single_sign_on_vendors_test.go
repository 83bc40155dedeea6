package httpapi_test

import (
	"encoding/json"
	"encoding/pem"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/access"
	"leat/api/access/issuertest"
	"leat/migrations/dbtest"
)

// vendor is a mock issuer whose endpoints a test can replace.
type vendor struct {
	*http.ServeMux
	signer *issuertest.Issuer
	server *httptest.Server
}

func newVendor(t *testing.T, start func(http.Handler) *httptest.Server) vendor {
	t.Helper()
	v := vendor{ServeMux: http.NewServeMux(), signer: issuertest.New()}
	v.Handle("/", v.signer)
	v.server = start(v.ServeMux)
	t.Cleanup(v.signer.Close)
	t.Cleanup(v.server.Close)
	return v
}

func (v vendor) announce(path, issuer string) {
	v.HandleFunc(path+"/.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(claims{
			"issuer": issuer, "jwks_uri": v.server.URL + "/keys", "scopes_supported": []string{"openid", "email", "groups"},
			"authorization_endpoint": v.server.URL + "/auth", "token_endpoint": v.server.URL + "/token",
		})
	})
}

func (v vendor) token(usual, changes claims) string {
	all := maps.Clone(usual)
	maps.Copy(all, changes)
	return v.signer.Token(all)
}

// trusting starts a broker that trusts the OIDC issuer, and grants the operator role to tokens with the given claim.
func trusting(t *testing.T, issuer access.Issuer, claim string) site {
	t.Helper()
	issuer.Client = "leat"
	s := setupIssuer(t, dbtest.Borrow(t), slog.New(slog.DiscardHandler), issuer)
	s.as = bearer(read[api.User](s.must(201, "POST", "/v1/users", `{"name":"root","role":"admin","token":true}`)).Token)
	s.must(201, "POST", "/v1/users", `{"name":"staff","role":"operator","claims":["`+claim+`"]}`)
	return s
}

// Login works despite two quirks of Keycloak: it advertises scopes that only other clients may request, and it puts
// roles only into access tokens.
func TestKeycloak_Long(t *testing.T) {
	t.Parallel()
	v := newVendor(t, httptest.NewServer)
	v.announce("", v.server.URL)
	v.signer.Person = claims{"iss": v.server.URL}
	v.HandleFunc("/auth", func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.FormValue("scope"), "groups") {
			http.Redirect(w, r, r.FormValue("redirect_uri")+"?error=invalid_scope&state="+url.QueryEscape(r.FormValue("state")), http.StatusFound)
			return
		}
		v.signer.ServeHTTP(w, r)
	})
	var accessToken atomic.Value
	v.HandleFunc("/token", func(w http.ResponseWriter, r *http.Request) {
		response := httptest.NewRecorder()
		v.signer.ServeHTTP(response, r)
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write([]byte(strings.Replace(response.Body.String(), `"opaque"`, `"`+accessToken.Load().(string)+`"`, 1)))
	})
	s := trusting(t, access.Issuer{URL: v.server.URL}, "realm_access.roles=leat")
	logIn := func(token string) reply {
		accessToken.Store(token)
		return s.open(s.browser(), s.url+"/v1/session/oidc?next=/page")
	}
	usual := claims{"iss": v.server.URL, "aud": "account", "azp": "leat", "realm_access": claims{"roles": []string{"staff", "leat"}}}
	require.Equal(t, "0;url=/page", logIn(v.token(usual, nil)).header.Get("Refresh"))
	for _, other := range []claims{{"sub": "other"}, {"azp": "other"}, {"iss": "other"}} {
		require.Equal(t, 403, logIn(v.token(usual, other)).status, other)
	}
	require.Contains(t, logIn("opaque").problem().Detail, "have to be in the ID token")
	s.with(v.token(usual, nil)).must(401, "GET", "/v1/session", "") // unlike at login, a bearer token must name Leat as its audience

	s = trusting(t, access.Issuer{URL: v.server.URL, Scopes: "groups"}, "groups=staff")
	require.Contains(t, logIn("opaque").problem().Detail, "--oidc-scopes")
}

// The broker accepts Microsoft Entra's default v1.0 access tokens, although their issuer and audience differ from those
// of v2.0 and they often lack an email claim.
func TestEntra(t *testing.T) {
	t.Parallel()
	v := newVendor(t, httptest.NewServer)
	v1, v2 := v.signer.URL+"/tenant/", v.server.URL+"/tenant/v2.0"
	v.announce("/tenant", v1)
	v.announce("/tenant/v2.0", v2)
	s := trusting(t, access.Issuer{URL: v2, Name: "email"}, "roles=leat")
	usual := claims{"iss": v1, "ver": "1.0", "aud": "api://leat", "tid": "tenant", "roles": []string{"leat"}}
	for name, changes := range map[string]claims{
		"4711": nil,
		"ann":  {"upn": "ann", "aud": "leat"},
		"bob":  {"iss": v2, "ver": "2.0", "aud": "leat", "preferred_username": "bob"},
		"cy":   {"upn": "cy", "email": "ann", "xms_edov": false},
		"di":   {"upn": "other", "email": "di"},
	} {
		require.Equal(t, "oidc:"+name, read[api.Session](s.with(v.token(usual, changes)).must(200, "GET", "/v1/session", "")).User)
	}
	for _, changes := range []claims{{"iss": v.signer.URL + "/other/"}, {"iss": v.server.URL + "/tenant/"}, {"aud": "api://other"}, {"ver": "2.0"}} {
		s.with(v.token(usual, changes)).must(401, "GET", "/v1/session", "")
	}
	sources := claims{"src1": claims{"endpoint": v.server.URL + "/getMemberObjects"}}
	for _, overage := range []claims{{"roles": nil, "_claim_names": claims{"groups": "src1"}, "_claim_sources": sources}, {"roles": nil, "hasgroups": true}} {
		require.Contains(t, s.with(v.token(usual, overage)).must(403, "GET", "/v1/session", "").problem().Detail, "group overage")
	}
	require.NotContains(t, s.with(v.token(usual, claims{"roles": nil})).must(403, "GET", "/v1/session", "").problem().Detail, "overage")
}

// Amazon Cognito's access tokens name their client but no audience, and have all their scopes in one string.
func TestCognito(t *testing.T) {
	t.Parallel()
	v := newVendor(t, httptest.NewServer)
	s := trusting(t, access.Issuer{URL: v.signer.URL, AccessClients: "billing, shop"}, "scope=leat/publish")
	usual := claims{"aud": nil, "client_id": "shop", "token_use": "access", "scope": "leat/read leat/publish"}
	for status, tokens := range map[int][]claims{
		200: {nil, {"client_id": "billing"}, {"client_id": "other", "aud": "leat"}},
		401: {{"client_id": "other"}, {"client_id": nil}, {"client_id": ""}, {"aud": "another API"}},
		403: {{"scope": "leat/read leat/publisher"}},
	} {
		for _, changes := range tokens {
			s.with(v.token(usual, changes)).must(status, "GET", "/v1/session", "")
		}
	}
}

// The access tokens of Okta and Auth0 have an API as their audience, and only ID tokens have the client.
func TestFurtherAudiences(t *testing.T) {
	t.Parallel()
	v := newVendor(t, httptest.NewServer)
	v.signer.Person = claims{"aud": "api://default"}
	s := trusting(t, access.Issuer{URL: v.signer.URL, Audiences: "api://default, https://leat.example/,"}, "sub=4711")
	for _, audience := range []any{"leat", "api://default", []string{"userinfo", "https://leat.example/"}} {
		s.with(v.signer.Token(claims{"aud": audience})).must(200, "GET", "/v1/session", "")
	}
	for _, audience := range []any{"api://other", "", nil} {
		require.Contains(t, s.with(v.signer.Token(claims{"aud": audience})).must(401, "GET", "/v1/session", "").problem().Detail, "--oidc-audiences")
	}
	require.Contains(t, s.open(s.browser(), s.url+"/v1/session/oidc").problem().Detail, "expected audience", "an ID token has to name the client")
}

// Auth0's issuer ends with a slash, which is easily left out of the broker's setting.
func TestIssuerWithTrailingSlash(t *testing.T) {
	t.Parallel()
	v := newVendor(t, httptest.NewServer)
	v.announce("", v.server.URL+"/")
	s := trusting(t, access.Issuer{URL: v.server.URL}, "sub=4711")
	detail := s.with(v.signer.Token(claims{"iss": v.server.URL + "/"})).must(503, "GET", "/v1/session", "").problem().Detail
	require.Contains(t, detail, `"`+v.server.URL+`/"`)
	require.Contains(t, detail, "trailing slash")
}

// The Kubernetes API server works as an OIDC issuer, although its certificate is signed by the cluster's own CA and
// fetching its signing keys requires a service account token.
func TestKubernetesIssuer_Long(t *testing.T) {
	t.Parallel()
	v := newVendor(t, func(next http.Handler) *httptest.Server {
		return httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Authorization") != "Bearer current" {
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			next.ServeHTTP(w, r)
		}))
	})
	v.announce("", v.server.URL)
	issuer := access.Issuer{URL: v.server.URL, CAFile: filepath.Join(t.TempDir(), "ca.crt"), TokenFile: filepath.Join(t.TempDir(), "token")}
	require.NoError(t, os.WriteFile(issuer.CAFile, []byte("text"), 0o600))
	require.ErrorContains(t, issuer.Check(), "no PEM certificate")
	require.NoError(t, os.WriteFile(issuer.CAFile, append([]byte("\ufeff"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: v.server.Certificate().Raw})...), 0o600))
	require.NoError(t, os.WriteFile(issuer.TokenFile, []byte("expired"), 0o600))
	token := v.signer.Token(claims{"iss": v.server.URL})
	pod := trusting(t, issuer, "sub=4711").with(token)
	pod.must(503, "GET", "/v1/session", "")
	require.NoError(t, os.WriteFile(issuer.TokenFile, []byte("\ufeffcurrent\r\n"), 0o600))
	pod.must(200, "GET", "/v1/session", "")

	issuer.CAFile = ""
	trusting(t, issuer, "sub=4711").with(token).must(503, "GET", "/v1/session", "")
}
