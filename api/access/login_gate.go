package access

import (
	"context"
	"crypto/sha256"
	"slices"
	"sync"
	"time"

	"leat/api"
	"leat/eventstore"
)

const (
	// maxLoginWait also drops clients that have left unnoticed: net/http sees no disconnect behind an unread request body.
	maxLoginWait = 30 * time.Second
	// maxWaitingLogins applies to each address and each user. It is about what a broker can verify in maxLoginWait.
	maxWaitingLogins = 2000
)

var errLoginsOverloaded = &eventstore.Error{
	Code: eventstore.Overloaded, Index: -1, RetryAfter: time.Second,
	Message: "Too many logins from this address, or for this user, are waiting to be verified; try again soon.",
}

// loginGate limits wrong passwords for each address and each user. Any password may be wrong until it is verified, so
// a verification holds a part of both allowances. A login that finds no room waits for those verifications, and is refused
// only if they fail.
type loginGate struct {
	mu                sync.Mutex
	byAddress, byUser allowance
	verifying         map[[sha256.Size]byte]*login // by credentials
}

// allowance is the limit on wrong passwords for one kind of key: addresses or users.
type allowance struct {
	failures   *limiter
	unverified map[string]int      // running verifications
	waiting    map[string][]*login // oldest first; only keys with a running verification have any
}

// login is an attempt to log in with a password.
type login struct {
	credentials   [sha256.Size]byte // see passwordChecker.cacheKey
	user, address string

	decided  chan struct{} // closed when either verifier or err is set
	verifier *login        // the login that verifies these credentials, which may be this one

	verified chan struct{} // closed when a verifier has its result
	identity Identity
	err      error
}

// newLoginGate allows each address a burst of 10 wrong passwords, then one every 6 seconds. The limit per user is
// higher, so that a single attacker cannot lock the user out.
func newLoginGate() *loginGate {
	return &loginGate{
		byAddress: newAllowance(10, 6*time.Second), byUser: newAllowance(100, time.Second), verifying: map[[sha256.Size]byte]*login{},
	}
}

func newAllowance(burst int, every time.Duration) allowance {
	return allowance{failures: newLimiter(burst, every), unverified: map[string]int{}, waiting: map[string][]*login{}}
}

// do calls verify as soon as the limits allow it, and counts its error as a wrong password. Concurrent logins with the
// same credentials share one call. ctx ends the wait, but not a verification that has begun.
func (g *loginGate) do(ctx context.Context, credentials [sha256.Size]byte, user, address string, verify func() (Identity, error)) (Identity, error) {
	l := &login{credentials: credentials, user: user, address: address, decided: make(chan struct{}), verified: make(chan struct{})}
	g.awaitDecision(ctx, l)
	switch l.verifier {
	case nil:
		return Identity{}, l.err
	case l:
		defer g.finish(l)
		l.err = errWrongPassword // stays if verify panics
		l.identity, l.err = verify()
	default:
		<-l.verifier.verified
	}
	return l.verifier.identity, l.verifier.err
}

func (g *loginGate) awaitDecision(ctx context.Context, l *login) {
	g.mu.Lock()
	g.decide(l)
	g.mu.Unlock()
	select {
	case <-l.decided:
	case <-ctx.Done():
		g.withdraw(l, ctx.Err())
	case <-time.After(maxLoginWait):
		g.withdraw(l, errLoginsOverloaded)
	}
}

// decide admits a login, refuses it, or makes it wait. The caller holds mu.
func (g *loginGate) decide(l *login) {
	addressRoom, addressRefill := g.byAddress.failures.remaining(l.address)
	userRoom, userRefill := g.byUser.failures.remaining(l.user)
	switch {
	case g.verifying[l.credentials] != nil:
		l.admit(g.verifying[l.credentials])
	case addressRoom == 0 || userRoom == 0:
		l.refuse(tooManyAttempts(max(addressRefill, userRefill)))
	case g.byAddress.unverified[l.address] >= addressRoom:
		g.byAddress.enqueue(l.address, l)
	case g.byUser.unverified[l.user] >= userRoom:
		g.byUser.enqueue(l.user, l)
	default:
		g.byAddress.unverified[l.address]++
		g.byUser.unverified[l.user]++
		g.verifying[l.credentials] = l
		l.admit(l)
	}
}

// withdraw refuses a login if it is still waiting.
func (g *loginGate) withdraw(l *login, reason error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.byAddress.remove(l.address, l) || g.byUser.remove(l.user, l) {
		l.refuse(reason)
	}
}

// finish records the result of a verification, and decides again on the logins that have waited for it.
func (g *loginGate) finish(l *login) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.verifying, l.credentials)
	close(l.verified)
	if l.err != nil {
		g.byAddress.failures.take(l.address)
		g.byUser.failures.take(l.user)
	}
	for _, waiter := range slices.Concat(g.byUser.release(l.user), g.byAddress.release(l.address)) {
		g.decide(waiter)
	}
}

func (l *login) admit(verifier *login) {
	l.verifier = verifier
	close(l.decided)
}

func (l *login) refuse(reason error) {
	l.err = reason
	close(l.decided)
}

// enqueue adds a login to a key's queue, or refuses it if that is full.
func (a *allowance) enqueue(key string, l *login) {
	if len(a.waiting[key]) >= maxWaitingLogins {
		l.refuse(errLoginsOverloaded)
		return
	}
	a.waiting[key] = append(a.waiting[key], l)
}

// remove takes a login out of a key's queue, and reports whether it was there.
func (a *allowance) remove(key string, l *login) bool {
	i := slices.Index(a.waiting[key], l)
	if i < 0 {
		return false
	}
	a.waiting[key] = slices.Delete(a.waiting[key], i, i+1)
	return true
}

// release ends one verification of a key. It empties the key's queue, and returns the logins that were in it.
func (a *allowance) release(key string) []*login {
	a.unverified[key]--
	if a.unverified[key] == 0 {
		delete(a.unverified, key)
	}
	waiters := a.waiting[key]
	delete(a.waiting, key)
	return waiters
}

func tooManyAttempts(wait time.Duration) error {
	e := eventstore.NewError(api.TooManyAttempts, "There were too many wrong passwords from this address, or for this user; wait %v.", wait.Round(time.Second))
	e.RetryAfter = wait
	return e
}
