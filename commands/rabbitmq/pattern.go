package rabbitmq

import (
	"fmt"
	"regexp"
	"regexp/syntax"
	"time"

	"github.com/dlclark/regexp2/v2"

	"leat/commands/internal/check"
)

const (
	maxPatternBytes       = 16 << 10
	maxRepeatInstructions = 2000 // maximum instructions that counted repetitions may expand to in the linear-time regexp engine
	matchTimeout          = time.Second
)

// Pattern reports whether a regular expression matches a part of a name.
type Pattern func(name string) bool

func matchNothing(string) bool { return false }

// Compile reads a regular expression. RabbitMQ's are PCRE, so those with lookarounds or backreferences use a
// backtracking engine, where a timeout counts as no match. So do those with large counted repetitions, which the linear
// engine would write out. After an error the pattern matches nothing.
func Compile(text string) (Pattern, error) {
	if len(text) > maxPatternBytes || !check.Storable(text) {
		return matchNothing, fmt.Errorf("must be text of at most %d bytes", maxPatternBytes)
	}
	if tree, err := syntax.Parse(text, syntax.Perl); err == nil && expandedSize(tree) <= len(text)+maxRepeatInstructions {
		if linear, err := regexp.Compile(text); err == nil {
			return linear.MatchString, nil
		}
	}
	backtracking, err := regexp2.Compile(text)
	if err != nil {
		return matchNothing, fmt.Errorf("must be a regular expression: %w", err)
	}
	if posixClass.MatchString(text) { // the backtracking engine would read a POSIX class as a list of characters
		return matchNothing, fmt.Errorf("cannot combine %s with lookarounds, backreferences or large repetitions", posixClass.FindString(text))
	}
	backtracking.MatchTimeout = matchTimeout
	return func(name string) bool {
		matches, err := backtracking.MatchString(name)
		return matches && err == nil
	}, nil
}

// expandedSize estimates the instruction count of a regular expression with its counted repetitions expanded. The
// result cannot overflow, because the parser limits the product of nested repeat counts.
func expandedSize(tree *syntax.Regexp) int {
	size := 0
	if tree.Op == syntax.OpLiteral {
		size = len(tree.Rune)
	}
	for _, sub := range tree.Sub {
		size += expandedSize(sub)
	}
	return max(size, 1) * max(tree.Min, tree.Max, 1)
}

var posixClass = regexp.MustCompile(`\[:\^?[a-z]+:\]`)
