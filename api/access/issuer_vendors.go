package access

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/coreos/go-oidc/v3/oidc"
)

// unverifiedClaims are unverified claims, used only to select how a token is verified.
type unverifiedClaims struct {
	Issuer      string `json:"iss"`
	Version     any    `json:"ver"`
	Party       string `json:"azp"`
	Client      string `json:"client_id"`
	RealmRoles  any    `json:"realm_access"`
	ClientRoles any    `json:"resource_access"`
}

func parseUnverifiedClaims(token string) (h unverifiedClaims) {
	_, rest, _ := strings.Cut(token, ".")
	encoded, _, _ := strings.Cut(rest, ".")
	if payload, err := base64.RawURLEncoding.DecodeString(encoded); err == nil {
		_ = json.Unmarshal(payload, &h) // verification reports a malformed token
	}
	return h
}

// entraV1IssuerURL returns the URL to use for OIDC discovery if the token is a v1.0 token of the configured Microsoft Entra
// tenant, and "" otherwise. By default, even Entra's v2.0 endpoint issues v1.0 access tokens, whose issuer is
// https://sts.windows.net/TENANT/.
func (i *oidcVerifier) entraV1IssuerURL(h unverifiedClaims) string {
	tenant, v2 := strings.CutSuffix(i.URL, "/v2.0")
	if !v2 || h.Version != "1.0" {
		return ""
	}
	ours, err := url.Parse(tenant)
	if theirs, failed := url.Parse(h.Issuer); err != nil || failed != nil || theirs.Path != ours.Path+"/" {
		return ""
	}
	return tenant
}

// explainGroupOverage returns a sentence for an error message if Microsoft Entra has left the groups out of a token, and
// otherwise "".
func explainGroupOverage(claims []string) string {
	if !slices.ContainsFunc(claims, func(c string) bool { return strings.HasPrefix(c, "_claim_names.groups=") || c == "hasgroups=true" }) {
		return ""
	}
	return " The issuer has left out the groups, as Microsoft Entra does above 200 (group overage): " +
		"use app roles, or let it send only the groups that are assigned to the application."
}

// keycloakRoles returns the role claims of the access token that came with an ID token, because by default Keycloak
// leaves roles out of the ID token. The access token names the OAuth client only in its azp claim, so that is checked
// instead of the audience.
func (i *oidcVerifier) keycloakRoles(ctx context.Context, access string, id *oidc.IDToken) []string {
	h := parseUnverifiedClaims(access)
	if h.Party != i.Client || (h.RealmRoles == nil && h.ClientRoles == nil) {
		return nil
	}
	if token, err := i.verifyExceptAudience(ctx, access); err != nil || token.Subject != id.Subject {
		return nil
	}
	return flattenClaims("resource_access", h.ClientRoles, flattenClaims("realm_access", h.RealmRoles, nil))
}

// usernameFromClaims returns the first of the configured claims that a token has, or "".
func (i *oidcVerifier) usernameFromClaims(claims map[string]any) string {
	names := strings.Split(i.Name, ",")
	// Microsoft Entra omits email for accounts without a mailbox, and sets preferred_username only in v2.0 tokens. So
	// fall back to preferred_username, and then to upn.
	if claims["tid"] != nil && (i.Name == "email" || i.Name == "preferred_username") {
		names = append(names, "preferred_username", "upn")
	}
	for _, claim := range names {
		if name, _ := claims[strings.TrimSpace(claim)].(string); name != "" {
			return name
		}
	}
	return ""
}

// isEmailUnverified reports whether the issuer says that it has not checked the address. Entra says so in xms_edov.
func isEmailUnverified(claims map[string]any) bool {
	verified, given := claims["email_verified"]
	return given && fmt.Sprint(verified) != "true" || slices.Contains([]string{"false", "0"}, fmt.Sprint(claims["xms_edov"]))
}
