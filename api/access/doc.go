// Package access authenticates clients, and decides what they may do. docs/operations/access.md describes users,
// rights, tokens, sessions and the OIDC issuer.
//
// Apart from Issuer, which server.Config exposes, this package may change in any release.
//
// # Guarantees
//
//   - A request costs no SQL and no argon2: the guard has all users and tokens in memory
//     (BenchmarkIdentify). Only the first request with a password, and a ticket, cost more.
//   - A change at any broker applies at all brokers within a second (TestTwoBrokers). Connections that are
//     not allowed any more end within the same time (TestConnectionsEnd_Long).
//   - Secrets are in no log, event, error or status (TestSecretsStaySecret_Long).
//   - Wrong passwords are limited for each address and each user, but one attacker cannot lock a user out
//     (TestWrongPasswords). Correct passwords cause no lockout, however many arrive at once (TestLoginsWait).
//   - A wrong password counts only once (TestRepeatedWrongPassword), and the cache of correct ones gives a guesser no
//     way around the limits (TestLockedAddress, TestLockedUser, TestWaitingGuessesAreLimited).
//   - A token of the issuer authenticates only its owner, and only at this broker
//     (TestWrongTokensOfIssuer). An issuer outage is tolerated (TestIssuerIsAway).
//
// # How it works
//
//	leat.users, tokens, sessions --every 500 ms, if leat.access has another version--> state
//	request -> Identify -> Identity -> Check(right, channel)
//	connection -> Hold: a context that ends when Check would fail
//
// A token is leat_<id>_<secret>. The id finds the token, and the digests of the secrets are compared in constant time.
// A browser session has the same form, and is stored in a cookie. A ticket is used once, and then stands for the
// credentials that asked for it. It begins no session, so the limits of sessions do not reach services
// (TestTicketsOfServices).
//
// Other tokens are JWTs of an OIDC issuer. Their subjects are not users of Leat: they get the rights of all users that
// their claims map to. The guard caches verified tokens, because verifying one takes 0.5 ms.
//
// While the database is unavailable, the guard uses its last snapshot. For an unknown token it reports the outage, not
// invalid credentials (TestDatabaseHangs_Long).
//
// # What it does not do
//
// It knows no routes: package httpapi says which right each needs, and for which channel. Users and tokens are changed
// by package commands.
//
// # Single sign-on
//
//   - List claims match on any element. Nested claims use dots: realm_access.roles=leat.
//   - The claims scope and scp match as a whole, and on each of their words.
//   - An email marked unverified is ignored.
//   - Tokens are verified with 30 s of tolerance for clock skew.
//   - Entra's v1.0 access tokens and the audience api://CLIENT are accepted. As an actor name, email falls back to
//     preferred_username or upn.
//
// /v1/session/oidc?next=/page logs in through the issuer and sets a session cookie (404 without an issuer). The session
// lasts an hour, or until its claims grant nothing. New claims and account locks take effect at the next login. DELETE
// /v1/session logs out of Leat only. A login whose groups scope is rejected is retried without it; --oidc-scopes sets
// the scopes.
//
// Reading order: rights.go, guard.go, visibility.go, identify.go, login_gate.go, password_cache.go, revocation.go, issuer.go,
// oidc_login.go, denials.go, limiter.go.
package access
