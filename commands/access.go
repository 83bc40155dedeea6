package commands

import (
	"crypto/sha256"

	"leat/commands/internal/access"
)

// NewSecret makes a secret with 32 random bytes.
func NewSecret() Secret { return access.NewSecret() }

// ParseSecret returns the id in a secret text, and the digest of the secret part.
func ParseSecret(text string) (id string, digest [sha256.Size]byte, ok bool) {
	return access.ParseSecret(text)
}

// CheckPassword reports whether a password matches the hash. It takes about 30 ms. An empty hash matches no password.
func CheckPassword(hash, password string) bool { return access.CheckPassword(hash, password) }
