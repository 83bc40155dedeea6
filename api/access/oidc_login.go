package access

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
)

// LogIn holds the secrets of an OIDC login in progress.
type LogIn struct{ State, Nonce, Verifier string }

// IssuerPage starts an OIDC login and returns the authorization URL, omitting the given scope from the default
// scopes. This is needed when an issuer advertises a scope that only other clients may request. back is the redirect
// URI.
func (g *Guard) IssuerPage(back, scope string) (page string, l LogIn, err error) {
	client, err := g.oauthConfig(back)
	if err != nil {
		return "", l, err
	}
	client.Scopes = slices.DeleteFunc(slices.Clone(client.Scopes), func(s string) bool { return s == scope })
	if g.oidcVerifier.Scopes != "" {
		chosen := strings.Fields(oidc.ScopeOpenID + " " + strings.ReplaceAll(g.oidcVerifier.Scopes, ",", " "))
		client.Scopes = slices.Compact(slices.Sorted(slices.Values(chosen)))
	}
	l = LogIn{State: rand.Text(), Nonce: rand.Text(), Verifier: oauth2.GenerateVerifier()}
	return client.AuthCodeURL(l.State, oidc.Nonce(l.Nonce), oauth2.S256ChallengeOption(l.Verifier)), l, nil
}

// ByCode completes an OIDC login by redeeming the authorization code.
func (g *Guard) ByCode(ctx context.Context, back, code string, l LogIn) (Identity, error) {
	client, err := g.oauthConfig(back)
	if err != nil {
		return Identity{}, err
	}
	transport, err := g.oidcVerifier.transport()
	if err != nil {
		return Identity{}, issuerUnavailable(err)
	}
	ctx = oidc.ClientContext(ctx, &http.Client{Timeout: issuerTimeout, Transport: transport})
	response, err := client.Exchange(ctx, code, oauth2.VerifierOption(l.Verifier))
	if refusal, ok := errors.AsType[*oauth2.RetrieveError](err); ok && refusal.Response.StatusCode < http.StatusInternalServerError {
		e := domain.NewError(api.Unauthenticated, "The issuer refused the login: %.300q.", refusal.ErrorCode)
		e.Cause = err
		return Identity{}, e
	}
	if err != nil {
		return Identity{}, issuerUnavailable(err)
	}
	text, _ := response.Extra("id_token").(string)
	token, err := g.oidcVerifier.verify(ctx, text)
	if err != nil {
		return Identity{}, err
	}
	if subtle.ConstantTimeCompare([]byte(token.Nonce), []byte(l.Nonce)) != 1 {
		return Identity{}, unauthenticated("The token belongs to another login.")
	}
	who, err := g.oidcVerifier.subjectFromClaims(token)
	if err != nil {
		return Identity{}, err
	}
	who.claims = slices.Compact(slices.Sorted(slices.Values(append(who.claims, g.oidcVerifier.keycloakRoles(ctx, response.AccessToken, token)...))))
	who.expiresAt = g.databaseNow().Add(ssoSessionLifetime)
	identity, err := g.snapshot.Load().identityOfSubject(who)
	if e, ok := errors.AsType[*domain.Error](err); ok {
		e.Message += " Claims have to be in the ID token, because the broker does not ask the issuer's UserInfo endpoint."
	}
	return identity, err
}

// oauthConfig returns the broker's OAuth client configuration.
func (g *Guard) oauthConfig(back string) (*oauth2.Config, error) {
	if g.oidcVerifier == nil {
		return nil, domain.NewError(domain.NotFound, "The broker has no single sign-on. To have it, start the broker with --oidc-issuer.")
	}
	told, err := g.oidcVerifier.discover(g.oidcVerifier.URL)
	if err != nil {
		return nil, err
	}
	secret := []byte{}
	if g.oidcVerifier.SecretFile != "" {
		if secret, err = literal.ReadFile(g.oidcVerifier.SecretFile); err != nil {
			return nil, fmt.Errorf("read the secret for the issuer: %w", err)
		}
	}
	return &oauth2.Config{
		ClientID: g.oidcVerifier.Client, ClientSecret: strings.TrimSpace(string(secret)),
		Endpoint: told.endpoint, RedirectURL: back, Scopes: told.scopes,
	}, nil
}
