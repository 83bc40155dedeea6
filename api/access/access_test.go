package access_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/access"
	"leat/commands"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/migrations/dbtest"
	"leat/projections"
	"leat/queries"
)

func TestMain(m *testing.M) {
	os.Exit(dbtest.Main(m, eventstore.SQL, projections.SQL, commands.SQL))
}

// setup makes the user ann with a token, and a guard that knows both.
func setup(t testing.TB) (pool *pgxpool.Pool, guard *access.Guard, secret commands.Secret) {
	t.Helper()
	pool = dbtest.Borrow(t)
	broker := commands.New(commands.Config{Pool: pool, Logger: slog.New(slog.DiscardHandler)})
	secret = commands.NewSecret()
	_, err := broker.CreateUser(t.Context(), "test", commands.UserSpec{Name: "ann", Role: spec.RoleAdmin, Token: &secret})
	require.NoError(t, err)
	guard = access.New(access.Config{Commands: broker, Queries: queries.New(pool), Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, guard.Refresh(t.Context()))
	return pool, guard, secret
}

func requestWith(secret commands.Secret) *http.Request {
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r.Header.Set("Authorization", "Bearer "+secret.Reveal())
	return r
}

// A token's last-used time is stored at shutdown at the latest, even if the database's clock differs.
func TestLastUse(t *testing.T) {
	t.Parallel()
	pool, guard, secret := setup(t)
	_, err := pool.Exec(t.Context(), `
		create schema late;
		create function late.clock_timestamp() returns timestamptz language sql as $$ select pg_catalog.clock_timestamp() - interval '10 min' $$;
		do $$ begin execute format('alter database %I set search_path = late, pg_catalog', current_database()); end $$`)
	require.NoError(t, err)
	pool.Reset() // only new connections get the changed search_path
	require.NoError(t, guard.Refresh(t.Context()))
	_, err = commands.New(commands.Config{Pool: pool, Logger: slog.New(slog.DiscardHandler)}).CreateUser(t.Context(), "test", commands.UserSpec{Name: "bob"})
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- guard.Run(ctx) }()
	require.Eventually(t, func() bool { // Run stores only uses since its start, and has started once it has found bob
		_, found := guard.User(access.Identity{User: "bob"})
		return found
	}, time.Minute, 10*time.Millisecond)
	lastUse := func() (at *time.Time) {
		require.NoError(t, pool.QueryRow(t.Context(), `select last_used_at from leat.tokens`).Scan(&at))
		return at
	}
	id, err := guard.Identify(requestWith(secret), "")
	require.NoError(t, err)
	require.Equal(t, "ann", id.User)
	require.Nil(t, lastUse())
	stop()
	require.NoError(t, <-ended)
	require.NotNil(t, lastUse())
}

// The guard refreshes its cached users even if a failover loses the last change that it saw and another change follows
// at once.
func TestLostChange(t *testing.T) {
	t.Parallel()
	pool, guard, secret := setup(t)
	exec := func(sql string) {
		_, err := pool.Exec(t.Context(), sql)
		require.NoError(t, err)
		require.NoError(t, guard.Refresh(t.Context()))
	}
	broker := commands.New(commands.Config{Pool: pool, Logger: slog.New(slog.DiscardHandler)})
	exec(`insert into leat.passwords select name, 'hash' from leat.users`) // add a password, so that the token is not the user's only credential
	exec(`create table before as select version from leat.access`)
	_, err := broker.CreateUser(t.Context(), "test", commands.UserSpec{Name: "lost"})
	require.NoError(t, err)
	require.NoError(t, guard.Refresh(t.Context()))
	_, err = pool.Exec(t.Context(), `delete from leat.users where name = 'lost'; update leat.access set version = (select b.version from before b)`)
	require.NoError(t, err)
	require.NoError(t, broker.RevokeToken(t.Context(), "test", secret.ID))
	require.NoError(t, guard.Refresh(t.Context()))
	_, err = guard.Identify(requestWith(secret), "")
	require.ErrorContains(t, err, "revoked")
}

// Pending access.denied events are flushed at shutdown.
func TestLastDenials(t *testing.T) {
	t.Parallel()
	pool, guard, _ := setup(t)
	ctx, stop := context.WithCancel(t.Context())
	stop()
	for want := range 5 {
		_, err := guard.Identify(httptest.NewRequest(http.MethodGet, "/", nil), "")
		require.Error(t, err)
		guard.Note(httptest.NewRequest(http.MethodGet, "/", nil), err, access.Identity{}, "", access.Denied{Route: "GET /"})
		require.NoError(t, guard.Run(ctx))
		var denied int
		require.NoError(t, pool.QueryRow(t.Context(), `select count(*) from leat.events where kind = 'access.denied'`).Scan(&denied))
		require.Equal(t, want+1, denied)
	}
}

// A noisy client hides neither another user's refusals nor its own user's other ones, and all are counted.
func TestDenialsAddUp(t *testing.T) {
	t.Parallel()
	pool, guard, _ := setup(t)
	var user string
	require.NoError(t, pool.QueryRow(t.Context(), `select min(name) from leat.users`).Scan(&user))
	refuse := func(user, route string, host int) {
		r := &http.Request{RemoteAddr: fmt.Sprintf("192.0.2.%d:1", host)}
		guard.Note(r, &domain.Error{Code: api.Forbidden}, access.Identity{User: user}, "", access.Denied{Route: route})
	}
	for i := range 1000 {
		refuse("", "stranger", i%250)
		refuse(user, "retry", 1)
	}
	refuse(user, "once", 1)
	ctx, stop := context.WithCancel(t.Context())
	stop()
	require.NoError(t, guard.Run(ctx))
	for route, want := range map[string]int{"stranger": 1000, "retry": 1000, "once": 1} {
		var events, refusals int
		require.NoError(t, pool.QueryRow(t.Context(), `select count(*), sum(1 + coalesce((data ->> 'omitted')::integer, 0))
			from leat.events where kind = 'access.denied' and data ->> 'route' = $1`, route).Scan(&events, &refusals))
		require.Equal(t, want, refusals, route)
		require.Less(t, events, 50, route)
	}
}

// A broker that other machines can reach requires credentials even without users.
func TestClosedWithoutUsers(t *testing.T) {
	t.Parallel()
	guard := access.New(access.Config{Closed: true})
	_, err := guard.Identify(httptest.NewRequest(http.MethodGet, "/", nil), "")
	require.ErrorIs(t, err, &domain.Error{Code: api.Unauthenticated})
	require.False(t, guard.Open())
	require.True(t, access.New(access.Config{}).Open())
}

// While the database hangs, cached tokens work. Unknown tokens are not reported as invalid, and the responses do not
// reveal which users exist.
func TestDatabaseHangs_Long(t *testing.T) {
	t.Parallel()
	pool, guard, secret := setup(t)
	tx, err := pool.Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(context.WithoutCancel(t.Context())) }()
	_, err = tx.Exec(t.Context(), `lock table leat.access`)
	require.NoError(t, err)

	_, err = guard.Identify(requestWith(secret), "")
	require.NoError(t, err)
	unknown := domain.Error{Code: domain.DatabaseUnavailable}
	_, err = guard.Identify(requestWith(commands.NewSecret()), "")
	require.ErrorIs(t, err, &unknown)
	for _, name := range []string{"ann", "nobody"} {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.SetBasicAuth(name, "wrong horse")
		_, err = guard.Identify(r, "")
		require.ErrorIs(t, err, &unknown, name)
	}
}

// A password that was wrong works as soon as another broker has made it right. The guard does not poll here.
func TestWrongPasswordBecomesRight(t *testing.T) {
	t.Parallel()
	pool, guard, _ := setup(t)
	other := commands.New(commands.Config{Pool: pool, Logger: slog.New(slog.DiscardHandler)})
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r.SetBasicAuth("bob", "correct horse")
	id, err := guard.Identify(r, "")
	require.ErrorIs(t, err, &domain.Error{Code: api.Unauthenticated})
	require.Empty(t, id.User)

	_, err = other.CreateUser(t.Context(), "test", commands.UserSpec{Name: "bob", Password: "correct horse"})
	require.NoError(t, err)
	id, err = guard.Identify(r, "")
	require.NoError(t, err)
	require.Equal(t, "bob", id.User)
}

// Only the common name of a client certificate identifies the user. Connections close when their certificate expires.
func TestCertificates(t *testing.T) {
	t.Parallel()
	_, guard, _ := setup(t)
	with := func(name string, ends time.Time) *http.Request {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		cert := &x509.Certificate{Subject: pkix.Name{CommonName: name}, DNSNames: []string{"ann"}, EmailAddresses: []string{"ann"}, NotAfter: ends}
		r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{cert}}}
		return r
	}
	for _, r := range []*http.Request{with("bob", time.Now().Add(time.Hour)), with("", time.Now().Add(time.Hour)), with("ann", time.Now().Add(-time.Minute))} {
		_, err := guard.Identify(r, "")
		require.ErrorIs(t, err, &domain.Error{Code: api.Unauthenticated})
	}
	id, err := guard.Identify(with("ann", time.Now().Add(time.Second)), "")
	require.NoError(t, err)
	require.Equal(t, "ann", id.User)
	require.Eventually(t, func() bool { return guard.Check(id, access.Read, "") != nil }, time.Minute, 10*time.Millisecond)
}

// A secret is redacted unless its text is requested explicitly.
func TestSecretIsNotPrinted(t *testing.T) {
	t.Parallel()
	secret := commands.NewSecret()
	hidden := secret.Reveal()[len(secret.Reveal())-64:]
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q"} {
		require.NotContains(t, fmt.Sprintf(verb, secret), hidden, verb)
		require.NotContains(t, fmt.Sprintf(verb, &secret), hidden, verb)
	}
	id, _, ok := commands.ParseSecret(secret.Reveal())
	require.True(t, ok)
	require.Equal(t, secret.ID, id)
}

func TestLimiter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		limiter := access.NewLimiter(3, time.Second)
		taken := func(key string) (n int) {
			for limiter.Take(key) {
				n++
			}
			return n
		}
		require.Equal(t, 3, taken("a"))
		require.Equal(t, 3, taken("b"))
		<-time.After(2 * time.Second)
		require.Equal(t, 2, taken("a"))
		<-time.After(time.Hour)
		require.Equal(t, 3, taken("a"))
	})
}

func FuzzAuthorization(f *testing.F) {
	for _, seed := range []string{"", "Bearer", "Bearer x", "Basic YTpi", "basic  YTpi ", "Basic Og==", "Bearer \x00", "Basic YTpiOmM=", "Bearer a b"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, header string) {
		user, secret, err := access.ParseAuthorization(header)
		if err != nil {
			refusal, ok := errors.AsType[*domain.Error](err)
			require.True(t, ok)
			require.Equal(t, api.Unauthenticated, refusal.Code)
			if len(header) > 20 {
				require.NotContains(t, refusal.Message, header)
			}
			return
		}
		require.NotEmpty(t, secret)
		if user == "" {
			require.Contains(t, header, secret)
			return
		}
		require.NotContains(t, user, ":")
		encoded := base64.StdEncoding.EncodeToString([]byte(user + ":" + secret))
		require.Contains(t, strings.NewReplacer("\r", "", "\n", "").Replace(header), strings.TrimRight(encoded, "="))
	})
}

// A request costs the same with 10,000 tokens as with one.
func BenchmarkIdentify(b *testing.B) {
	for _, tokens := range []int{1, 10_000} {
		b.Run(fmt.Sprint(tokens), func(b *testing.B) {
			pool, guard, secret := setup(b)
			_, err := pool.Exec(b.Context(), `
				select leat_core.create_token('token' || n, 'ann', sha256(n::text::bytea), '', null, 'test') from generate_series(2, $1::integer) n`, tokens)
			require.NoError(b, err)
			_, err = pool.Exec(b.Context(), `update leat.access set version = gen_random_uuid()`)
			require.NoError(b, err)
			began := time.Now()
			require.NoError(b, guard.Refresh(b.Context()))
			refresh := time.Since(began)
			r := requestWith(secret)
			for b.Loop() {
				id, err := guard.Identify(r, "")
				if err == nil {
					err = guard.Check(id, access.Publish, "orders")
				}
				if err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(refresh.Seconds()*1000, "ms/refresh")
		})
	}
}

func BenchmarkCachedPassword(b *testing.B) {
	pool, guard, _ := setup(b)
	broker := commands.New(commands.Config{Pool: pool, Logger: slog.New(slog.DiscardHandler)})
	_, err := broker.CreateUser(b.Context(), "test", commands.UserSpec{Name: "bob", Password: "correct horse"})
	require.NoError(b, err)
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r.SetBasicAuth("bob", "correct horse")
	_, err = guard.Identify(r, "")
	require.NoError(b, err)
	for b.Loop() {
		if _, err := guard.Identify(r, ""); err != nil {
			b.Fatal(err)
		}
	}
}
