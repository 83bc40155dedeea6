package evidence

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/mod/sumdb/note"

	"leat/eventstore/literal"
	"leat/eventstore/safefile"
)

const privatePrefix = "PRIVATE+KEY+"

// Keys are the private keys of a key file, newest first. Each one signs every checkpoint, so that
// auditors can move to a new key while the old one still works.
type Keys []string

// NewKey generates an Ed25519 key in the format of signed notes.
func NewKey(name string) (string, error) {
	key, _, err := note.GenerateKey(rand.Reader, name)
	if err == nil {
		_, err = note.NewSigner(key)
	}
	if err != nil || strings.ContainsFunc(name, unicode.IsControl) {
		return "", fmt.Errorf("%q cannot name a key: use a name without spaces and plus signs, such as leat.example.com", name)
	}
	return key, nil
}

// ReadKeys reads a key file, which has a key on each line.
func ReadKeys(path string) (Keys, error) {
	text, err := literal.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the signing key: %w", err)
	}
	keys := Keys(strings.Fields(string(text)))
	if _, err := keys.signers(); err != nil {
		return nil, fmt.Errorf("%s %w: leat signing-key create makes one", path, err)
	}
	return keys, nil
}

func (k Keys) signers() ([]note.Signer, error) {
	signers := make([]note.Signer, len(k))
	for i, key := range k {
		var err error
		if signers[i], err = note.NewSigner(key); err != nil {
			signers = nil
			break
		}
	}
	if len(signers) == 0 {
		return nil, errors.New("is not a file of signing keys")
	}
	return signers, nil
}

// Create writes a key file that only its owner can read. It fails with fs.ErrExist if there is one.
func (k Keys) Create(path string) error { return k.write(path, safefile.Link) }

// Replace replaces a key file atomically.
func (k Keys) Replace(path string) error { return k.write(path, safefile.Rename) }

func (k Keys) write(path string, publish func(from, to string) error) error {
	draft, err := safefile.Draft(path, safefile.Bytes([]byte(strings.Join(k, "\n")+"\n")))
	if err != nil {
		return err
	}
	defer func() { _ = safefile.Remove(draft) }() // fails harmlessly if the file was renamed
	return publish(draft, path)
}

// Name returns the name of the newest key.
func (k Keys) Name() string {
	name, _, _ := strings.Cut(strings.TrimPrefix(k[0], privatePrefix), "+")
	return name
}

// Public returns the public key of each key that NewKey or ReadKeys has returned.
func (k Keys) Public() (public []string) {
	for _, key := range k {
		name, _, encoded := keyParts(key)
		public = append(public, publicKey(name, encoded))
	}
	return public
}

// WithOrigin returns the keys, followed by a copy of each that is named after the log (its origin). Both names are
// needed: the C2SP checkpoint format expects a signature under the log's name, which changes with a restore, while
// auditors know a key by the name in its file.
func (k Keys) WithOrigin(origin string) Keys {
	all := slices.Clone(k)
	for _, key := range k {
		_, _, encoded := keyParts(key)
		_, hash, _ := keyParts(publicKey(origin, encoded))
		alias := privatePrefix + origin + "+" + hash + "+" + encoded
		if _, err := note.NewSigner(alias); err == nil && !slices.Contains(all, alias) { // skip the alias if the log's name is not a valid key name
			all = append(all, alias)
		}
	}
	return all
}

// keyParts splits a valid key, private or public. The hash covers the name and the public key.
func keyParts(key string) (name, hash, encoded string) {
	parts := strings.SplitN(strings.TrimPrefix(key, privatePrefix), "+", 3)
	return parts[0], parts[1], parts[2]
}

func publicKey(name, encoded string) string {
	seed, _ := base64.StdEncoding.DecodeString(encoded)
	text, _ := note.NewEd25519VerifierKey(name, ed25519.NewKeyFromSeed(seed[1:]).Public().(ed25519.PublicKey))
	return text
}

// Trusted are the public keys that an auditor trusts. One valid signature is enough.
type Trusted struct{ verifiers note.Verifiers }

// Trust parses public keys, which may be separated by white space.
func Trust(keys ...string) (*Trusted, error) {
	var list []note.Verifier
	seen := map[string]bool{}
	for key := range strings.FieldsSeq(strings.Join(keys, " ")) {
		if strings.HasPrefix(key, privatePrefix) {
			return nil, errors.New("this is a private key: leat signing-key show prints the public one")
		}
		verifier, err := note.NewVerifier(key)
		if err != nil {
			return nil, errors.New("a public key looks like NAME+8 hexadecimal digits+44 characters")
		}
		if !seen[key] {
			list = append(list, verifier)
			seen[key] = true
		}
	}
	if len(list) == 0 {
		return nil, errors.New("there is no public key")
	}
	return &Trusted{note.VerifierList(list...)}, nil
}
