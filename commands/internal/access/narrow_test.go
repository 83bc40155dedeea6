package access_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"leat/commands/internal/access"
	"leat/eventstore/spec"
)

// rights parses a role that is followed by permissions and claims.
func rights(text string) access.Rights {
	words := strings.Fields(text)
	r := access.Rights{Role: words[0], Permissions: []spec.Permission{}, Claims: []string{}}
	for _, word := range words[1:] {
		if names, channels, ok := strings.Cut(word, ":"); ok {
			r.Permissions = append(r.Permissions, spec.Permission{Channels: channels, Rights: strings.Split(names, ",")})
		} else {
			r.Claims = append(r.Claims, word)
		}
	}
	return r
}

func TestRightsWithinOthers(t *testing.T) {
	t.Parallel()
	for _, c := range [][3]string{ // the rights, their limit, and what is left
		{"admin", "operator read:a", "operator"},
		{"admin", "auditor publish:a", "auditor publish:a"},
		{"operator", "application consume:a.#", "application consume:a.#"},
		{"operator", "auditor", "application read:#"},
		{"auditor", "monitor", "monitor"},
		{"auditor", "operator", "auditor"},
		{"monitor", "application read:a", "application"},
		{"application read:a", "admin", "application read:a"},
		{"application read,publish:a", "auditor", "application read:a"},
		{"application read,publish:a.#", "application read:a.b.* publish:# consume:a", "application read:a.b.* publish:a.#"},
		{"application read:a.b.#", "application read:*.b.#", "application read:a.b.#"},
		{"application read:a.#", "application read:a.*", "application read:a.*"},
		{"application read:a.*", "application read:a", "application"},
		{"application read:a.*", "application read:*.b", "application"},
		{"application a=1 b=2", "application b=2 c=3", "application b=2"},
	} {
		left, less := rights(c[0]).Within(rights(c[1]))
		assert.Equal(t, rights(c[2]), left, c)
		assert.Equal(t, c[0] != c[2], less, c)
	}
}
