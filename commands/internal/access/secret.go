// Package access has secrets and password hashes.
package access

import (
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"strings"
)

// Secret is a random credential: an API token or a session cookie. The database stores only its digest.
// Reveal returns its value; printing it shows only its ID.
type Secret struct {
	ID   string
	text string
}

// secretPrefix begins all secrets, so that scanners of source code find them.
const secretPrefix = "leat_"

// NewSecret makes a secret with 32 random bytes.
func NewSecret() Secret {
	var random [38]byte
	_, _ = rand.Read(random[:]) // it never fails
	id := fmt.Sprintf("%x", random[:6])
	return Secret{ID: id, text: secretPrefix + id + "_" + fmt.Sprintf("%x", random[6:])}
}

// Reveal returns the secret's value, for the one response that shows it.
func (s Secret) Reveal() string { return s.text }

// String returns the ID, so that the secret is never logged by accident.
func (s Secret) String() string { return s.ID }

// GoString returns the ID, so that debug formatting does not reveal the secret.
func (s Secret) GoString() string { return s.ID }

// Digest returns the hash of a secret that the database stores.
func Digest(s Secret) []byte {
	_, digest, _ := ParseSecret(s.text)
	return digest[:]
}

// ParseSecret returns the id in a secret text, and the digest of the secret part.
func ParseSecret(text string) (id string, digest [sha256.Size]byte, ok bool) {
	rest, ok := strings.CutPrefix(text, secretPrefix)
	id, secret, found := strings.Cut(rest, "_")
	if !ok || !found || len(id) != 12 || len(secret) != 64 {
		return "", digest, false
	}
	return id, sha256.Sum256([]byte(secret)), true
}
