package access

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
	"golang.org/x/sync/singleflight"

	"leat/api"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// Issuer configures an OIDC issuer, which authenticates people and services that have no account at the broker.
type Issuer struct {
	URL        string // as in its tokens; "": there is none
	Client     string // the broker's client id, which is the audience of the tokens
	SecretFile string // file with the OAuth client secret; default: no secret
	Name       string // comma-separated claims to use as the actor name in the log; default and fallback: sub
	Scopes     string // scopes to request besides openid, separated by commas or spaces; default: profile, email and groups, if offered
	CAFile     string // PEM file with additional CAs for the issuer's certificate; default: only the system's
	TokenFile  string // file with a bearer token for the discovery document and the keys, sent only over TLS; default: none
	// AccessClients has comma-separated client IDs. An access token without an audience is accepted if its client_id is one of
	// them, as Amazon Cognito needs. Default: none.
	AccessClients string
	// Audiences has comma-separated audiences that a bearer token may have instead of Client, as Okta and Auth0 need for
	// workloads. Default: none.
	Audiences string
}

const (
	issuerTimeout   = 5 * time.Second
	maxCachedTokens = 1000             // capacity of the cache of verified tokens
	maxClockSkew    = 30 * time.Second // tolerated clock skew
	// ssoSessionLifetime is the lifetime of a single sign-on session, after which the browser must authenticate again.
	ssoSessionLifetime = time.Hour
)

// signingAlgorithms lists only asymmetric signature algorithms. With a symmetric one, the public key could forge tokens.
var signingAlgorithms = []string{
	oidc.RS256, oidc.RS384, oidc.RS512, oidc.ES256, oidc.ES384, oidc.ES512, oidc.PS256, oidc.PS384, oidc.PS512, oidc.EdDSA,
}

// oidcVerifier checks the tokens of an Issuer.
type oidcVerifier struct {
	Issuer
	now                 func() time.Time
	http                *http.Client
	inFlightDiscoveries singleflight.Group
	discoveryCache      sync.Map // cached *discovery results, by issuer URL

	mu         sync.Mutex
	tokenCache map[[sha256.Size]byte]oidcSubject // cache by token digest, because verifying takes 0.5 ms
}

// discovery holds the results of OIDC discovery.
type discovery struct {
	issuerClaim string // the iss claim of the issuer's tokens
	endpoint    oauth2.Endpoint
	scopes      []string
	keys        oidc.KeySet
}

// oidcSubject is the subject of an OIDC token.
type oidcSubject struct {
	name      string
	claims    []string // name=value pairs, such as groups=platform
	expiresAt time.Time
}

func newOIDCVerifier(config Issuer, now func() time.Time) *oidcVerifier {
	if config.URL == "" {
		return nil
	}
	client := &http.Client{Timeout: issuerTimeout, Transport: keyFetchTransport{config, newLimiter(5, time.Second)}}
	return &oidcVerifier{Issuer: config, now: now, http: client, tokenCache: map[[sha256.Size]byte]oidcSubject{}}
}

// discover fetches the issuer's discovery document, and caches it after the first success.
func (i *oidcVerifier) discover(url string) (*discovery, error) {
	if told, ok := i.discoveryCache.Load(url); ok {
		return told.(*discovery), nil
	}
	told, err, _ := i.inFlightDiscoveries.Do(url, func() (any, error) {
		ctx := oidc.ClientContext(context.Background(), i.http)
		if url != i.URL { // allow an issuer mismatch: Microsoft Entra's v1.0 discovery names another host
			ctx = oidc.InsecureIssuerURLContext(ctx, url)
		}
		provider, err := oidc.NewProvider(ctx, url)
		if err != nil {
			return nil, err
		}
		var more struct {
			Issuer string   `json:"issuer"`
			Keys   string   `json:"jwks_uri"`
			Scopes []string `json:"scopes_supported"`
		}
		if err := provider.Claims(&more); err != nil {
			return nil, err
		}
		told := &discovery{issuerClaim: more.Issuer, endpoint: provider.Endpoint(), scopes: []string{oidc.ScopeOpenID}, keys: oidc.NewRemoteKeySet(ctx, more.Keys)}
		for _, scope := range []string{oidc.ScopeProfile, oidc.ScopeEmail, "groups"} {
			if slices.Contains(more.Scopes, scope) {
				told.scopes = append(told.scopes, scope)
			}
		}
		i.discoveryCache.Store(url, told)
		return told, nil
	})
	if mismatch, ok := errors.AsType[*oidc.IssuerMismatchError](err); ok {
		e := domain.NewError(api.IssuerUnavailable, "The issuer calls itself %.300q, but --oidc-issuer is %q. They must be equal, including a trailing slash.", mismatch.Discovered, url)
		e.Cause = errors.New(e.Message)
		return nil, e
	}
	if err != nil {
		return nil, issuerUnavailable(err)
	}
	return told.(*discovery), nil
}

// probeIssuer contacts the issuer at startup, so that a misconfiguration is logged early.
func (g *Guard) probeIssuer(ctx context.Context) {
	if g.oidcVerifier == nil {
		return
	}
	if strings.HasPrefix(g.oidcVerifier.URL, "http:") {
		g.config.Logger.WarnContext(ctx, "the connection to the issuer has no TLS: an attacker who can change its traffic can log in as any person", "issuer", g.oidcVerifier.URL)
	}
	if _, err := g.oauthConfig(""); err != nil {
		g.config.Logger.WarnContext(ctx, "logins with the issuer fail until this is fixed", "issuer", g.oidcVerifier.URL, "error", errors.Unwrap(err))
	}
}

func issuerUnavailable(cause error) error {
	e := domain.NewError(api.IssuerUnavailable, "The broker cannot reach the issuer of the token now.")
	e.Cause = cause
	return e
}

// errorRecordingKeySet records whether fetching the issuer's keys failed, which the verifier's error does not reveal.
type errorRecordingKeySet struct {
	oidc.KeySet
	fetchErr error
}

// VerifySignature checks a signature.
func (k *errorRecordingKeySet) VerifySignature(ctx context.Context, token string) ([]byte, error) {
	payload, err := k.KeySet.VerifySignature(ctx, token)
	if errors.Unwrap(err) != nil { // fetching the keys failed; the error for a bad signature wraps nothing
		k.fetchErr = err
	}
	return payload, err
}

// verify checks a token, whose audience has to be the client or one of further.
func (i *oidcVerifier) verify(ctx context.Context, text string, further ...string) (*oidc.IDToken, error) {
	token, err := i.verifyExceptAudience(ctx, text)
	if err != nil {
		return nil, err
	}
	claims := parseUnverifiedClaims(text) // verified by now
	if strings.Join(token.Audience, "") == "" && claims.Client != "" {
		if !slices.Contains(literal.List(i.AccessClients), claims.Client) {
			return nil, unauthenticated("The token is not valid: it has no audience, and its client %.300q is not in leat serve --oidc-access-clients.", claims.Client)
		}
		return token, nil
	}
	if slices.ContainsFunc(further, func(audience string) bool { return slices.Contains(token.Audience, audience) }) {
		return token, nil
	}
	byURI := claims.Version == "1.0" && slices.Contains(token.Audience, "api://"+i.Client) // Microsoft Entra's v1.0 tokens may have the application ID URI as their audience
	if i.Client == "" || (!byURI && !slices.Contains(token.Audience, i.Client)) {
		return nil, unauthenticated("The token is not valid: expected audience %q got %.300s. For workloads, leat serve --oidc-audiences adds others.",
			i.Client, fmt.Sprintf("%q", token.Audience))
	}
	return token, nil
}

// verifyExceptAudience verifies an OIDC token, except for its audience claim.
func (i *oidcVerifier) verifyExceptAudience(ctx context.Context, text string) (*oidc.IDToken, error) {
	told, err := i.discover(cmp.Or(i.entraV1IssuerURL(parseUnverifiedClaims(text)), i.URL))
	if err != nil {
		return nil, err
	}
	keys := &errorRecordingKeySet{KeySet: told.keys}
	token, err := oidc.NewVerifier(told.issuerClaim, keys, &oidc.Config{
		SkipClientIDCheck: true, SupportedSigningAlgs: signingAlgorithms, Now: func() time.Time { return i.now().Add(-maxClockSkew) },
	}).Verify(ctx, text)
	switch {
	case keys.fetchErr != nil:
		return nil, issuerUnavailable(keys.fetchErr)
	case err != nil:
		return nil, unauthenticated("The token is not valid: %.300s.", strings.TrimPrefix(err.Error(), "oidc: "))
	}
	return token, nil
}

// subjectOf verifies a token and returns its subject.
func (i *oidcVerifier) subjectOf(ctx context.Context, text string) (oidcSubject, error) {
	key := sha256.Sum256([]byte(text))
	i.mu.Lock()
	who, found := i.tokenCache[key]
	i.mu.Unlock()
	if found && i.now().Before(who.expiresAt) {
		return who, nil
	}
	token, err := i.verify(ctx, text, literal.List(i.Audiences)...)
	if err != nil {
		return oidcSubject{}, err
	}
	if who, err = i.subjectFromClaims(token); err != nil {
		return oidcSubject{}, err
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if len(i.tokenCache) >= maxCachedTokens {
		clear(i.tokenCache)
	}
	i.tokenCache[key] = who
	return who, nil
}

// maxSubjectName is the maximum length of an OIDC subject's name. It leaves room for the client name in the actor of an
// event.
const maxSubjectName = 200

// subjectFromClaims extracts the subject and its claims from a verified token.
func (i *oidcVerifier) subjectFromClaims(token *oidc.IDToken) (oidcSubject, error) {
	var payload json.RawMessage
	err := token.Claims(&payload)
	decoder := json.NewDecoder(bytes.NewReader(payload))
	decoder.UseNumber() // so that large numbers keep their text
	claims := map[string]any{}
	if err = errors.Join(err, decoder.Decode(&claims)); err != nil {
		return oidcSubject{}, err
	}
	if isEmailUnverified(claims) {
		delete(claims, "email")
	}
	name := cmp.Or(i.usernameFromClaims(claims), token.Subject)
	// The colon rules out a clash with a user name. Slashes are escaped because actors have the form user/client.
	name = "oidc:" + strings.NewReplacer("%", "%25", "/", "%2F").Replace(name)
	if token.Subject == "" || len(name) > maxSubjectName || !eventstore.IsLabel(name) {
		return oidcSubject{}, unauthenticated("The token does not name its owner for the log by a text of up to %d bytes. leat serve --oidc-name chooses another claim.", maxSubjectName)
	}
	list := flattenClaims("", claims, nil)
	for _, claim := range []string{"scope", "scp"} { // OAuth separates scopes by spaces; Microsoft Entra calls the claim scp
		scopes, _ := claims[claim].(string)
		for scope := range strings.FieldsSeq(scopes) {
			list = append(list, claim+"="+scope)
		}
	}
	slices.Sort(list)
	return oidcSubject{name: name, claims: slices.Compact(list), expiresAt: token.Expiry.Add(maxClockSkew)}, nil
}

// flattenClaims lists claims as name=value. An array yields one entry per item, and nested claims get dotted names.
func flattenClaims(name string, value any, list []string) []string {
	switch value := value.(type) {
	case map[string]any:
		for key, inner := range value {
			if name != "" {
				key = name + "." + key
			}
			list = flattenClaims(key, inner, list)
		}
	case []any:
		for _, item := range value {
			list = flattenClaims(name, item, list)
		}
	default:
		list = append(list, fmt.Sprint(name, "=", value))
	}
	return list
}
