package cli

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"
	"golang.org/x/mod/semver"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/oldbroker"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/queries"
)

// oldBrokerError says that the broker lacks what a command has asked for.
type oldBrokerError struct {
	feature string // the command or flag; "" if the request was the user's own text, which may also be misspelt
	version string // of the broker; "" if the user may not read it
	err     error
}

func (e *oldBrokerError) Unwrap() error { return e.err }

func (e *oldBrokerError) Error() string { return e.err.Error() }

func (e *oldBrokerError) versionsText() string {
	if e.version == "" {
		return "this program is " + version
	}
	return fmt.Sprintf("it runs %s, and this program is %s", terminalSafe(e.version), version)
}

// wrapIfOldBroker returns an *oldBrokerError if a broker of an earlier release did not know a route, a field or a value, and otherwise err.
// It asks broker for the version, because the call's own client may add --as-of to every request.
func (c *call) wrapIfOldBroker(broker *client.Client, err error) error {
	p, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return err
	}
	noRoute := p.Code == eventstore.MethodNotAllowed || oldbroker.Subcode(p) == domain.SubcodeNoRoute
	if value, found := c.rejectedNewValue(p); found {
		status, statusErr := broker.Status(c.ctx()) // the user may not be allowed to read it
		if value.alwaysValid || statusErr == nil && isOlderVersion(status.Version, value.since) {
			return &oldBrokerError{feature: value.feature, version: status.Version, err: err}
		}
	}
	if !noRoute && p.Code != eventstore.UnknownField {
		return err
	}
	if noRoute && slices.Contains(c.args, "") {
		return err // an empty argument makes the URL path invalid for any broker version
	}
	old := &oldBrokerError{feature: c.commandWithFlagNames(), err: err}
	if !noRoute && len(p.Errors) > 0 {
		if flag := flagFor(c.cmd, p.Errors[0].Field); flag != nil && flag.Changed {
			old.feature = "--" + flag.Name
		} else if c.cmd.Flags().Changed("ndjson") || slices.Contains([]string{"config plan", "config apply"}, canonicalCommandPath(c.cmd)) {
			old.feature = ""
		}
	}
	status, statusErr := broker.Status(c.ctx())
	if refusal, ok := errors.AsType[*api.Problem](statusErr); ok && refusal.Status == http.StatusForbidden && old.feature != "" {
		return old // the user may not read the version, but only an old broker rejects this request
	}
	if statusErr != nil || !isOlderVersion(status.Version, version) {
		return err
	}
	old.version = status.Version
	return old
}

// isRejectedField reports whether the broker has refused a parameter or its value. A command that has added the parameter
// by itself can then do without it.
func isRejectedField(err error, field string) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && slices.ContainsFunc(p.Errors, func(item api.ProblemItem) bool { return item.Field == field })
}

// newValue is a value that a release has added to an existing field. Older brokers reject it like a typing error.
type newValue struct {
	feature     string
	since       string // the first release that accepts it
	alwaysValid bool   // later releases never reject it, so the rejection alone proves that the broker is old
}

// rejectedNewValue reports whether the problem is about such a value.
func (c *call) rejectedNewValue(p *api.Problem) (newValue, bool) {
	if p.Code != eventstore.InvalidField || len(p.Errors) == 0 {
		return newValue{}, false
	}
	text := func(flag string) string { return c.cmd.Flag(flag).Value.String() }
	is := func(flag, keyword string) bool { return literal.Keyword(text(flag), keyword) == keyword }
	switch canonicalCommandPath(c.cmd) + ": " + p.Errors[0].Field {
	case "trace: scope":
		return newValue{feature: "--scope direct", since: "1.4.0", alwaysValid: true}, is("scope", queries.FlowDirect)
	case "relay declare: from":
		return newValue{feature: "--from acked", since: "1.8.0"}, is("from", "acked")
	case "config history: kind":
		return newValue{feature: "--kind " + terminalSafe(text("kind")), since: "1.8.0"}, is("kind", "point") || strings.Contains(text("kind"), ",")
	case "dead-letters count: by":
		return newValue{feature: "--by-cause", since: "1.9.0"}, is("by-cause", "true")
	case "stats: from":
		step, _ := c.cmd.Flags().GetDuration("step") // the flag is a duration
		return newValue{feature: "statistics of more than 31 days", since: "1.8.0"}, step >= 24*time.Hour && oldbroker.IsStatisticsLimit(p)
	}
	return newValue{}, false
}

// commandWithFlagNames returns the command with the names of the flags that it was given, apart from the global ones.
func (c *call) commandWithFlagNames() string {
	words := []string{c.cmd.CommandPath()}
	c.cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
		if flag.Changed {
			words = append(words, "--"+flag.Name)
		}
	})
	return strings.Join(words, " ")
}

// isOlderVersion compares two versions. Releases before 1.3.0 report a commit instead of a number.
func isOlderVersion(theirs, ours string) bool {
	return theirs != ours && (!semver.IsValid("v"+theirs) || semver.Compare("v"+theirs, "v"+ours) < 0)
}
