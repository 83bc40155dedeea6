package access

import (
	"context"
	"crypto/sha256"
	"slices"
	"sync"
	"time"

	"leat/api"
	"leat/eventstore/domain"
)

const (
	// maxLoginWait also drops clients that have left unnoticed: net/http sees no disconnect behind an unread request body.
	maxLoginWait = 30 * time.Second
	// maxWaitingLogins applies to each address and each user. It is about what a broker can verify in maxLoginWait.
	maxWaitingLogins = 2000
)

var errLoginsOverloaded = &domain.Error{
	Code: domain.Overloaded, Index: -1, RetryAfter: time.Second,
	Message: "Too many logins from this address, or for this user, are waiting to be verified; try again soon.",
}

// loginGate limits wrong passwords for each address and each user. Any password may be wrong until it is verified, so
// a verification holds a part of both allowances. A login that finds no room waits for those verifications, and is refused
// only if they fail.
//
// A response from the cache also tells a guesser whether a password is right. So a cached password takes its turn like
// any other (decide), except at an address from which it has logged in before (recognize). A password that is known to be
// wrong tells nothing new, and never counts.
type loginGate struct {
	cache *passwordCache

	mu                sync.Mutex
	byAddress, byUser allowance
	furtherGuesses    *limiter                     // by originKey; see recognize
	verifying         map[[sha256.Size]byte]*login // by credentials
}

// allowance is the limit on wrong passwords for one kind of key: addresses or users.
type allowance struct {
	failures   *limiter
	unverified map[string]int      // running verifications
	waiting    map[string][]*login // oldest first; only keys with a running verification have any
}

// allowanceState says whether an address or a user has room for another guess.
type allowanceState int

const (
	available allowanceState = iota
	busy                     // running verifications hold all that is left
	locked                   // wrong passwords have used it up
)

// login is an attempt to log in with a password.
type login struct {
	credentials   [sha256.Size]byte // see passwordCache.key
	user, address string

	decided  chan struct{} // closed when verifier, identity or err is set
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
		furtherGuesses: newLimiter(100, time.Second), cache: newPasswordCache(),
	}
}

func newAllowance(burst int, every time.Duration) allowance {
	return allowance{failures: newLimiter(burst, every), unverified: map[string]int{}, waiting: map[string][]*login{}}
}

// do returns the result of a login as soon as the limits allow it. Unless the cache has the result, do calls verify, and counts
// its error as a wrong password. Concurrent logins with the same credentials share one call. ctx ends the wait, but not a
// verification that has begun.
func (g *loginGate) do(ctx context.Context, credentials [sha256.Size]byte, user, address string, verify func() (Identity, error)) (Identity, error) {
	g.mu.Lock()
	if id, ok := g.recognize(credentials, user, address); ok {
		g.mu.Unlock()
		return id, nil
	}
	l := &login{credentials: credentials, user: user, address: address, decided: make(chan struct{}), verified: make(chan struct{})}
	g.decide(l)
	g.mu.Unlock()

	g.awaitDecision(ctx, l)
	id, err := g.resultOf(l, verify)
	if err == nil {
		g.cache.used.put(originKey(user, address), id.passwordHash)
	}
	return id, err
}

// recognize lets a cached password pass locks and queues at an address from which it has logged in, so that a running service
// outlasts its neighbors' guesses. Those guesses learn from not passing that they are wrong, so they have a limit of their own.
// The caller holds mu.
func (g *loginGate) recognize(credentials [sha256.Size]byte, user, address string) (Identity, bool) {
	origin := originKey(user, address)
	password, cached := g.cache.passwordOf(user)
	if !cached || g.cache.used.get(origin) != password.identity.passwordHash {
		return Identity{}, false
	}
	if left, _ := g.furtherGuesses.remaining(origin); left == 0 {
		return Identity{}, false
	}
	if credentials == password.credentials {
		return password.identity, true
	}
	// decide does not count a guess from a locked address, nor one that leaves while it waits.
	uncounted := g.byAddress.stateOf(address) != available || g.byUser.stateOf(user) == busy
	if uncounted && !g.cache.wrong.get(credentials) {
		g.furtherGuesses.take(origin)
	}
	return Identity{}, false
}

// resultOf completes a login that has been decided.
func (g *loginGate) resultOf(l *login, verify func() (Identity, error)) (Identity, error) {
	switch l.verifier {
	case nil:
		return l.identity, l.err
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
	select {
	case <-l.decided:
	case <-ctx.Done():
		g.withdraw(l, ctx.Err())
	case <-time.After(maxLoginWait):
		g.withdraw(l, errLoginsOverloaded)
	}
}

// decide accepts a login, refuses it, admits it to a verification, or makes it wait. The caller holds mu.
func (g *loginGate) decide(l *login) {
	password, cached := g.cache.passwordOf(l.user)
	knownWrong := g.cache.wrong.get(l.credentials)
	verifier := g.verifying[l.credentials]
	address := g.byAddress.stateOf(l.address)
	user := g.byUser.stateOf(l.user)
	switch {
	case address == locked:
		l.refuse(g.lockedError(l))
	case verifier != nil && verifier.address == l.address: // it holds the allowances for both
		l.admit(verifier)
	case address == busy:
		g.byAddress.enqueue(l.address, l)
	case user == busy:
		g.byUser.enqueue(l.user, l)
	case cached && l.credentials == password.credentials:
		l.accept(password.identity)
	case user == locked:
		if !knownWrong {
			g.byAddress.failures.take(l.address)
		}
		l.refuse(g.lockedError(l))
	case knownWrong:
		l.refuse(errWrongPassword)
	case verifier != nil:
		l.admit(verifier)
	default:
		g.byAddress.unverified[l.address]++
		g.byUser.unverified[l.user]++
		g.verifying[l.credentials] = l
		l.admit(l)
	}
}

func (g *loginGate) lockedError(l *login) error {
	_, addressRefill := g.byAddress.failures.remaining(l.address)
	_, userRefill := g.byUser.failures.remaining(l.user)
	return tooManyAttempts(max(addressRefill, userRefill))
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

func (l *login) accept(id Identity) {
	l.identity = id
	close(l.decided)
}

func (l *login) admit(verifier *login) {
	l.verifier = verifier
	close(l.decided)
}

func (l *login) refuse(reason error) {
	l.err = reason
	close(l.decided)
}

func (a *allowance) stateOf(key string) allowanceState {
	room, _ := a.failures.remaining(key)
	switch {
	case room == 0:
		return locked
	case a.unverified[key] >= room:
		return busy
	default:
		return available
	}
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
	e := domain.NewError(api.TooManyAttempts, "There were too many wrong passwords from this address, or for this user; wait %v.", wait.Round(time.Second))
	e.RetryAfter = wait
	return e
}
