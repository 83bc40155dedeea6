package access

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// heldLogins is a gate whose verifications last until the test gives them a verdict.
type heldLogins struct {
	gate          *loginGate
	verdicts      chan error
	results       chan error
	verifications atomic.Int64
}

func withHeldLogins(t *testing.T, test func(*testing.T, *heldLogins)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		h := &heldLogins{gate: newLoginGate(), verdicts: make(chan error), results: make(chan error, 2*maxWaitingLogins)}
		test(t, h)
		require.Empty(t, h.gate.verifying)
		for _, a := range []allowance{h.gate.byAddress, h.gate.byUser} {
			require.Empty(t, a.unverified)
			require.Empty(t, a.waiting)
		}
	})
}

func (h *heldLogins) begin(ctx context.Context, user, password, address string) {
	go func() {
		_, err := h.gate.do(ctx, sha256.Sum256([]byte(user+":"+password)), user, address, func() (Identity, error) {
			h.verifications.Add(1)
			return Identity{}, <-h.verdicts
		})
		h.results <- err
	}()
	synctest.Wait()
}

// beginBehindProxy begins logins of different users from one address.
func (h *heldLogins) beginBehindProxy(ctx context.Context, users int) {
	for n := range users {
		h.begin(ctx, fmt.Sprint("user-", n), "password", "proxy")
	}
}

// judge ends a number of verifications, one after another.
func (h *heldLogins) judge(count int, verdict error) {
	for range count {
		h.verdicts <- verdict
		synctest.Wait()
	}
}

// outcomes counts logins by their error code, or as "ok" or "left".
type outcomes map[domain.Code]int

// ended returns the logins that have ended since the last call.
func (h *heldLogins) ended() outcomes {
	synctest.Wait()
	counts := outcomes{}
	for len(h.results) > 0 {
		err := <-h.results
		switch refusal, refused := errors.AsType[*domain.Error](err); {
		case refused:
			counts[refusal.Code]++
		case err == nil:
			counts["ok"]++
		default:
			counts["left"]++
		}
	}
	return counts
}

// Logins wait while unverified ones hold the allowance, and that gives wrong passwords no further guess.
func TestLoginsWait(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		burst  int
		refill time.Duration
		origin func(n string) (user, address string)
	}{
		"one address": {10, 6 * time.Second, func(n string) (string, string) { return n, "proxy" }},
		"one user":    {100, time.Second, func(n string) (string, string) { return "ann", n }},
	} {
		t.Run(name, func(t *testing.T) {
			withHeldLogins(t, func(t *testing.T, h *heldLogins) {
				begin := func(count int) {
					for n := range count {
						user, address := c.origin(fmt.Sprint(n))
						h.begin(t.Context(), user, fmt.Sprint(n), address)
					}
				}
				begin(c.burst + 20)
				require.Empty(t, h.ended())
				require.EqualValues(t, c.burst, h.verifications.Load())
				h.begin(t.Context(), "bob", "password", "elsewhere")
				require.EqualValues(t, c.burst+1, h.verifications.Load(), "others do not wait")
				h.judge(c.burst+21, nil)
				require.Equal(t, outcomes{"ok": c.burst + 21}, h.ended())

				begin(c.burst + 20)
				h.judge(c.burst-1, errWrongPassword)
				h.judge(5, nil)
				require.Equal(t, outcomes{api.Unauthenticated: c.burst - 1, "ok": 5}, h.ended())
				h.judge(1, errWrongPassword)
				require.Equal(t, outcomes{api.Unauthenticated: 1, api.TooManyAttempts: 15}, h.ended())
				begin(1)
				require.Equal(t, tooManyAttempts(c.refill), <-h.results)

				<-time.After(c.refill)
				begin(5)
				h.judge(1, errWrongPassword)
				require.Equal(t, outcomes{api.Unauthenticated: 1, api.TooManyAttempts: 4}, h.ended())
			})
		})
	}
}

func TestWaitingLoginsAreBounded(t *testing.T) {
	t.Parallel()
	withHeldLogins(t, func(t *testing.T, h *heldLogins) {
		ctx, leave := context.WithCancel(t.Context())
		h.beginBehindProxy(ctx, 10+maxWaitingLogins+3)
		require.Equal(t, outcomes{domain.Overloaded: 3}, h.ended())
		leave()
		require.Equal(t, outcomes{"left": maxWaitingLogins}, h.ended())

		h.begin(t.Context(), "ann", "password", "proxy")
		require.Empty(t, h.ended(), "those that left have made room")
		<-time.After(maxLoginWait)
		require.Equal(t, outcomes{domain.Overloaded: 1}, h.ended())

		h.judge(10, errWrongPassword)
		h.begin(t.Context(), "ann", "password", "proxy")
		require.Equal(t, outcomes{api.Unauthenticated: 10, api.TooManyAttempts: 1}, h.ended(), "a guess counts even if its client has left")
	})
}

// Waiting logins with the same credentials share a verification, even if the first of them leaves.
func TestWaitingLoginsShareAVerification(t *testing.T) {
	t.Parallel()
	withHeldLogins(t, func(t *testing.T, h *heldLogins) {
		h.beginBehindProxy(t.Context(), 10)
		ctx, leave := context.WithCancel(t.Context())
		h.begin(ctx, "ann", "password", "proxy")
		for range 20 {
			h.begin(t.Context(), "ann", "password", "proxy")
		}
		leave()
		require.Equal(t, outcomes{"left": 1}, h.ended())
		h.judge(11, nil)
		require.Equal(t, outcomes{"ok": 30}, h.ended())
	})
}
