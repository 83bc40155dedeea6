package access

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// lockouts is a gate at which all users have the same password.
type lockouts struct {
	t        *testing.T
	gate     *loginGate
	password string // also serves as its hash
	guesses  int
}

const accepted domain.Code = "accepted"

// withLockouts runs a test in which ann has logged in from the address "office".
func withLockouts(t *testing.T, test func(*testing.T, *lockouts)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &lockouts{t: t, gate: newLoginGate(), password: "right"}
		s.expect(accepted, "ann", "right", "office")
		test(t, s)
	})
}

// logIn returns the outcome of a login, or "" if it has left. A verification lasts for the given time.
func (s *lockouts) logIn(ctx context.Context, user, password, address string, takes time.Duration) domain.Code {
	key := s.gate.cache.key(user, s.password, password)
	id, err := s.gate.do(ctx, key, user, address, func() (Identity, error) {
		<-time.After(takes)
		if password != s.password {
			s.gate.cache.wrong.put(key, true)
			return Identity{}, errWrongPassword
		}
		id := Identity{User: user, passwordHash: s.password}
		s.gate.cache.recordCorrect(key, id)
		return id, nil
	})
	if refusal, refused := errors.AsType[*domain.Error](err); refused {
		return refusal.Code
	}
	if id.User == user {
		return accepted
	}
	return ""
}

// expect checks the outcome of a login whose client does not wait for its turn.
func (s *lockouts) expect(want domain.Code, user, password, address string) {
	s.t.Helper()
	ctx, leave := context.WithCancel(s.t.Context())
	leave()
	require.Equal(s.t, want, s.logIn(ctx, user, password, address, 0))
}

// guess tries a number of new wrong passwords.
func (s *lockouts) guess(count int, want domain.Code, user, address string) {
	s.t.Helper()
	for range count {
		s.guesses++
		s.expect(want, user, fmt.Sprint("guess-", s.guesses), address)
	}
}

// beginSlowly begins a login whose verification takes a millisecond.
func (s *lockouts) beginSlowly(user, password, address string) <-chan domain.Code {
	outcome := make(chan domain.Code, 1)
	go func() { outcome <- s.logIn(s.t.Context(), user, password, address, time.Millisecond) }()
	synctest.Wait()
	return outcome
}

func TestRepeatedWrongPassword(t *testing.T) {
	t.Parallel()
	withLockouts(t, func(_ *testing.T, s *lockouts) {
		for range 200 {
			s.expect(api.Unauthenticated, "ann", "old", "office")
		}
		s.expect(accepted, "bob", "right", "office")
		s.guess(9, api.Unauthenticated, "ann", "office")
		for range 200 {
			s.expect(api.TooManyAttempts, "ann", "old", "office")
		}
		s.expect(accepted, "ann", "right", "office")
	})
}

func TestLockedAddress(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]func(*testing.T, *lockouts){
		"a password from elsewhere is refused": func(t *testing.T, s *lockouts) {
			verifying := s.beginSlowly("bob", "right", "home")
			s.expect(api.TooManyAttempts, "bob", "right", "office")
			require.Equal(t, accepted, <-verifying)
			s.expect(api.TooManyAttempts, "bob", "right", "office")
			<-time.After(6 * time.Second)
			s.expect(accepted, "bob", "right", "office")
		},
		"a login with an earlier password does not help": func(_ *testing.T, s *lockouts) {
			s.password = "new"
			s.expect(accepted, "ann", "new", "home")
			s.expect(api.TooManyAttempts, "ann", "new", "office")
		},
		"further guesses are limited": func(_ *testing.T, s *lockouts) {
			for range 100 {
				s.expect(accepted, "ann", "right", "office")
				s.guess(1, api.TooManyAttempts, "ann", "office")
			}
			s.expect(api.TooManyAttempts, "ann", "right", "office")
			s.expect(accepted, "ann", "right", "home")
			<-time.After(time.Second)
			s.expect(accepted, "ann", "right", "office")
			s.guess(1, api.TooManyAttempts, "ann", "office")
			s.expect(api.TooManyAttempts, "ann", "right", "office")
		},
		"guesses for other users or from elsewhere do not count": func(_ *testing.T, s *lockouts) {
			s.guess(200, api.TooManyAttempts, "bob", "office")
			s.expect(accepted, "ann", "right", "home")
			s.guess(10, api.Unauthenticated, "ann", "home")
			s.guess(200, api.TooManyAttempts, "ann", "home")
			s.expect(accepted, "ann", "right", "office")
		},
		"a flood of names does not reset the limit": func(_ *testing.T, s *lockouts) {
			s.guess(100, api.TooManyAttempts, "ann", "office")
			for n := range maxLimiterKeys + 1 {
				s.guess(1, api.TooManyAttempts, fmt.Sprint(n), "office")
			}
			s.expect(api.TooManyAttempts, "ann", "right", "office")
		},
		"the cache expires": func(_ *testing.T, s *lockouts) {
			<-time.After(passwordCacheTTL)
			s.guess(10, api.Unauthenticated, "ann", "office")
			s.expect(api.TooManyAttempts, "ann", "right", "office")
			s.expect(accepted, "ann", "right", "home")
			s.expect(accepted, "ann", "right", "office")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLockouts(t, func(t *testing.T, s *lockouts) {
				s.guess(10, api.Unauthenticated, "ann", "office")
				test(t, s)
			})
		})
	}
}

func TestLockedUser(t *testing.T) {
	t.Parallel()
	withLockouts(t, func(_ *testing.T, s *lockouts) {
		for n := range 100 {
			s.guess(1, api.Unauthenticated, "ann", fmt.Sprint(n))
		}
		for range 20 {
			s.expect(api.TooManyAttempts, "ann", "guess-1", "home")
		}
		s.guess(9, api.TooManyAttempts, "ann", "home")
		s.expect(accepted, "ann", "right", "home")

		s.guess(10, api.TooManyAttempts, "ann", "cafe")
		s.expect(api.TooManyAttempts, "ann", "right", "cafe")
		s.expect(api.TooManyAttempts, "bob", "right", "cafe")
	})
}

// While a verification holds the last of an allowance, a guesser cannot tell the right password by its prompt response.
func TestWaitingGuessesAreLimited(t *testing.T) {
	t.Parallel()
	t.Run("address", func(t *testing.T) {
		withLockouts(t, func(t *testing.T, s *lockouts) {
			s.expect(accepted, "bob", "right", "home")
			s.guess(9, api.Unauthenticated, "bob", "office")
			s.beginSlowly("bob", "last guess", "office")
			s.expect(accepted, "ann", "right", "office")
			s.guess(100, "", "ann", "office")
			s.expect("", "ann", "right", "office")
			require.Equal(t, api.TooManyAttempts, <-s.beginSlowly("bob", "right", "office"))
		})
	})
	t.Run("user", func(t *testing.T) {
		withLockouts(t, func(t *testing.T, s *lockouts) {
			for n := range 100 {
				s.beginSlowly("ann", fmt.Sprint(n), fmt.Sprint(n))
			}
			s.expect(accepted, "ann", "right", "office")
			s.guess(100, "", "ann", "office")
			s.expect("", "ann", "right", "office")
			for n := range 10 {
				s.beginSlowly("ann", fmt.Sprint("queued-", n), "cafe")
			}
			guesser := s.beginSlowly("ann", "right", "cafe")
			require.Equal(t, accepted, <-s.beginSlowly("ann", "right", "home"))
			require.Equal(t, api.TooManyAttempts, <-guesser)
		})
	})
}

func TestPasswordCacheIsBounded(t *testing.T) {
	t.Parallel()
	var m recentMap[int, bool]
	for n := range 3 * generationSize {
		m.put(n, true)
		require.True(t, m.get(0), "an entry in use stays")
	}
	require.False(t, m.get(1))
	require.LessOrEqual(t, len(m.young)+len(m.old), 2*generationSize)
}

// If only unknown names could share a key, an uncounted guess would reveal that a name is unknown.
func TestPasswordKeysAreUnambiguous(t *testing.T) {
	t.Parallel()
	cache := newPasswordCache()
	require.NotEqual(t, cache.key("ann", "", "\x00\x00guess"), cache.key("ann\x00\x00", "", "guess"))
}
