package access

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"sync"
	"time"
)

const (
	passwordCacheTTL = 5 * time.Minute // of a correct password
	generationSize   = 10_000          // a recentMap has at most twice as many entries
)

// passwordCache remembers the results of verifications, which take 30 ms each. loginGate decides when a login may use them.
type passwordCache struct {
	secret []byte // makes the keys useless outside this process

	correct recentMap[string, correctPassword] // by user
	wrong   recentMap[[sha256.Size]byte, bool] // by key
	used    recentMap[string, string]          // by originKey: the hash of the password that has last logged in
}

type correctPassword struct {
	credentials [sha256.Size]byte
	identity    Identity
	expiresAt   time.Time
}

// originKey identifies a user at an address.
func originKey(user, address string) string { return address + " " + user }

func newPasswordCache() *passwordCache {
	return &passwordCache{secret: []byte(rand.Text())}
}

// key identifies credentials. It changes with the user's stored hash, which is "" for an unknown name.
func (c *passwordCache) key(name, hash, password string) [sha256.Size]byte {
	text := make([]byte, 0, 192)
	for _, part := range []string{name, hash, password} {
		text = binary.AppendUvarint(text, uint64(len(part)))
		text = append(text, part...)
	}
	mac := hmac.New(sha256.New, c.secret)
	mac.Write(text)
	return [sha256.Size]byte(mac.Sum(nil))
}

func (c *passwordCache) recordCorrect(credentials [sha256.Size]byte, id Identity) {
	c.correct.put(id.User, correctPassword{credentials: credentials, identity: id, expiresAt: time.Now().Add(passwordCacheTTL)})
}

// passwordOf returns a user's password, if it was verified recently.
func (c *passwordCache) passwordOf(user string) (password correctPassword, cached bool) {
	password = c.correct.get(user)
	return password, time.Now().Before(password.expiresAt)
}

// recentMap is a bounded map. It keeps two generations of entries, so that a flood of new keys does not evict those in use.
// The zero value is empty.
type recentMap[K comparable, V any] struct {
	mu         sync.Mutex
	young, old map[K]V
}

// get returns the value of a key, or the zero value.
func (m *recentMap[K, V]) get(key K) V {
	m.mu.Lock()
	defer m.mu.Unlock()
	if value, found := m.young[key]; found {
		return value
	}
	value, found := m.old[key]
	if found {
		m.putLocked(key, value)
	}
	return value
}

func (m *recentMap[K, V]) put(key K, value V) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.putLocked(key, value)
}

func (m *recentMap[K, V]) putLocked(key K, value V) {
	if m.young == nil || len(m.young) >= generationSize {
		m.old = m.young
		m.young = map[K]V{}
	}
	m.young[key] = value
}
