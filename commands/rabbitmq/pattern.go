package rabbitmq

import (
	"fmt"
	"regexp"
	"time"

	"github.com/dlclark/regexp2"

	"leat/commands/internal/check"
)

const (
	maxPattern  = 16 << 10
	matchWithin = time.Second
)

// Pattern reports whether a regular expression matches a part of a name.
type Pattern func(name string) bool

func never(string) bool { return false }

// Compile reads a regular expression. RabbitMQ's are PCRE, so those with lookarounds or backreferences use a
// backtracking engine, where a timeout counts as no match. After an error the pattern matches nothing.
func Compile(text string) (Pattern, error) {
	if len(text) > maxPattern || !check.Storable(text) {
		return never, fmt.Errorf("must be text of at most %d bytes", maxPattern)
	}
	if linear, err := regexp.Compile(text); err == nil {
		return linear.MatchString, nil
	}
	backtracking, err := regexp2.Compile(text, regexp2.None)
	if err != nil {
		return never, fmt.Errorf("must be a regular expression: %w", err)
	}
	if posixClass.MatchString(text) { // that engine would read it as a list of characters
		return never, fmt.Errorf("cannot combine %s with lookarounds or backreferences", posixClass.FindString(text))
	}
	backtracking.MatchTimeout = matchWithin
	return func(name string) bool {
		matches, err := backtracking.MatchString(name)
		return matches && err == nil
	}, nil
}

var posixClass = regexp.MustCompile(`\[:\^?[a-z]+:\]`)
